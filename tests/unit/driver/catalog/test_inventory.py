"""The listing of tables whose records are damaged."""

from types import SimpleNamespace

from checkpoint.errors import Damaged
from jobserver.driver.catalog.inventory import Inventory
from jobserver.model.access.table_names import parse_tables


def warnings_for(granted):
    def damaged(name):
        raise Damaged(name, "unknown", "its manifest entry is malformed")

    java = SimpleNamespace(
        schemaComments=lambda: '{"default": null, "staff": null}', namesBelow=lambda schema: "[]"
    )
    registry = SimpleNamespace(names=lambda: ["staff.layoffs"], frame_columns=damaged)
    warnings = []
    assert (
        Inventory(lambda: java, registry, None, list).granted(granted, warnings.append, columns=False) == []
    )
    return warnings


def test_a_damaged_table_is_named_only_to_users_who_may_see_it():
    cause = "is missing from the listing, because its record is damaged."
    assert warnings_for(None) == [f"The table staff.layoffs {cause}"]
    assert warnings_for(parse_tables("default.*")) == [f"A table {cause}"]
    assert warnings_for(parse_tables("orders")) == []
