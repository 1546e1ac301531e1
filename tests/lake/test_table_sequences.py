"""Tables from CREATE TABLE have the rows of an Iceberg table after the same statements. SEED and SEQUENCES select them."""

import os

import pytest

from benchmarks.failover_delta import DELTA
from jobserver.cli.db import upgrade_url
from jobserver.local.ports import free_row
from jobserver.local.up import LocalCluster, Plan
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.settings import MEMORY, SHORT_LIVED
from tests.lake.conftest import SMALL_DATA
from tests.table_sequences import oracle
from tests.table_sequences.comparison import LAYOUTS, TIMEOUT, Comparison, sample
from tests.table_sequences.counts import CountComparison
from tests.table_sequences.statements import generate

SEED, SEQUENCES = int(os.environ.get("SEED", "1")), int(os.environ.get("SEQUENCES", "5"))


@pytest.fixture(scope="module")
def live(tmp_path_factory):
    driver = {
        "spark_conf": SHORT_LIVED | SMALL_DATA,
        "rehearsal_rounds": 1,
        "start_timeout": "5m",
        "driver_timeout": "30s",
    }
    settings = {
        "driver": driver,
        "memory": MEMORY,
        "ha": {"standby": "cold", "takeover_timeout": "6m"},
        "contexts": {"creation_timeout": "6m"},
    }
    plan = Plan(tmp_path_factory.mktemp("sequences"), 2, free_row(2), settings)
    with no_process_left(LocalCluster(plan, prepare_database=upgrade_url)) as cluster:
        yield Live(cluster)


@pytest.fixture(scope="module")
def replicated(live):
    name = live.context(replicas=1)
    live.eventually(
        lambda: live.get(f"/contexts/{name}")["standbys"],
        lambda found: any(each.get("rehearsed") for each in found),
        TIMEOUT,
    )
    return name


@pytest.fixture(scope="module")
def iceberg():
    with oracle.started() as spark:
        yield spark


def test_tables_work_beside_the_catalog_and_the_extension_of_delta(live):
    comparison = Comparison(live, live.context(**DELTA), replica=False)
    comparison.await_accelerator()
    comparison.run(sample())


@pytest.mark.parametrize("seed", range(SEED, SEED + min(SEQUENCES, 2)))
def test_a_sequence_gives_the_row_counts_of_delta(live, seed):
    context = live.context(**DELTA)
    comparison = CountComparison(live, context, replica=False, layout=LAYOUTS[seed % 2])
    assert comparison.run(generate(seed, merges_fields=False)) > 20
    live.ask("DELETE", f"/contexts/{context}")


@pytest.mark.parametrize("seed", range(SEED, SEED + SEQUENCES))
def test_a_sequence_gives_the_rows_of_iceberg(live, replicated, iceberg, seed):
    Comparison(live, replicated, replica=True, layout=LAYOUTS[seed % len(LAYOUTS)]).run(
        oracle.record(iceberg, generate(seed))
    )
