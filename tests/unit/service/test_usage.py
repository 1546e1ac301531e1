"""The permissions that statements need beyond a team's access level."""

from types import SimpleNamespace

import pytest

from checkpoint.records import Kind, NamedObject, TableDetails
from jobserver.driver.objects.shown import shown_record
from jobserver.model import NamedObjectInfo
from jobserver.model.access.users import Caller
from jobserver.model.errors import Forbidden
from jobserver.service.usage import check_table_drop


async def drop(table):
    shown = shown_record(NamedObject("t", Kind.DATAFRAME, "", "materialize", "sync", table=table))

    async def listed(_context):
        return [NamedObjectInfo("t", "dataframe", "", shown)]

    service = SimpleNamespace(objects=SimpleNamespace(list=listed))
    await check_table_drop(service, Caller("ann", team="sales"), "shop", "DROP TABLE t")


async def test_dropping_a_table_from_create_table_needs_no_permission_to_delete_contexts():
    await drop(TableDetails("default", "{}", created_by="job"))


@pytest.mark.parametrize("altered", [None, TableDetails("default", "{}")])
async def test_dropping_a_named_dataframe_needs_the_permission_to_delete_contexts(altered):
    with pytest.raises(Forbidden, match="contexts:delete"):
        await drop(altered)
