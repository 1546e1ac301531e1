"""The backup and restores that CI runs. Unlike `test_backup.py`, the cluster has one context and no load."""

import pytest

from tests.integration.harness.log_summary import ROWS_PER_FILE, LogSummary
from tests.recovery.backup_site import Site

pytestmark = pytest.mark.sample


def test_a_restored_cluster_continues_and_a_restored_copy_is_readable_without_a_stream(tmp_path):
    target, summary = tmp_path / "backups", LogSummary(tmp_path / "logs")
    with Site(tmp_path / "old") as old:
        old.context("shop")
        job = old.sql("create table ledger using parquet as select 7 as id")["jobId"]
        summary.create(old, "shop")
        old.backup("create", target)
    secret = old.destroy()

    site = Site(tmp_path / "new")
    site.backup("restore", target, "--secret-file", secret)
    with site:
        assert site.job(job)["status"] == "FINISHED"
        assert site.column("ledger") == [7]
        summary.check(site, "shop")

        site.backup("restore", target, "--secret-file", secret, "--context", "shop", "--as", "copy")
        assert site.column("visits", "copy") == list(range(2 * ROWS_PER_FILE))
        assert site.rows("select sum(n) from totals", "copy") == [[2 * ROWS_PER_FILE]]
        description = dict(site.rows("describe streaming table visits", "copy"))
        assert "The stream is not running" in description["error"]
        assert "schema => 'id long'" in description["definition"]
        assert site.get("/contexts/copy/streams") == []
