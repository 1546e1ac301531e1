"""A restored copy of a context shares the input folder of its original."""

import gzip

from tests.integration.harness.log_summary import TIMEOUT
from tests.recovery.backup_site import Site


def test_a_restored_copy_removes_no_input_until_its_table_is_defined_again(tmp_path):
    target, file = tmp_path / "backups", tmp_path / "logs/a.json.gz"
    file.parent.mkdir()
    source = f"read_files('{file.parent}', format => 'json', schema => 'id long', cleanSource => 'delete')"
    statement = f"create or refresh streaming table visits as select * from stream {source}"
    with Site(tmp_path / "site") as site:

        def await_problem(text):
            site.eventually(
                lambda: site.rows("show streaming tables", "copy"), lambda rows: text in str(rows), TIMEOUT
            )

        site.context("shop")
        site.sql(statement)
        site.backup("create", target)
        site.sql("drop streaming table visits")  # so that only the copy could remove the file
        site.backup("restore", target, "--context", "shop", "--as", "copy")
        file.write_bytes(gzip.compress(b'{"id": 1}\n'))
        site.rows("refresh streaming table visits", "copy")
        site.eventually(lambda: site.column("visits", "copy"), lambda ids: ids == [1], TIMEOUT)
        await_problem("cleanSource is suspended")
        assert file.exists()

        site.rows(statement, "copy")
        site.eventually(file.exists, lambda exists: not exists, TIMEOUT)
        assert site.column("visits", "copy") == [1]
