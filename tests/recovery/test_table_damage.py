"""Damages the files that Spark manages: those of catalog tables, and the offsets and state of streams. See `test_damage.py`."""

import json
import random
import time

import pytest

from checkpoint.copies import repair
from checkpoint.tables import TableFiles
from jobserver.cli.checkpoint import place_of
from tests.recovery.backup_site import Site, repeating
from tests.recovery.test_backup_copies import released_site
from tests.recovery.test_backup_overwrites import SLOW
from tests.recovery.test_damage import CODE, HARMS, SEED, Context, Stream, damage, damaged

pytestmark = pytest.mark.timeout(900)

ROWS = "select id, id % 2 as day from range(0, 8, 1, 2)"
JOBS = """
def steps(spark, env, config):
    import pathlib, time
    gate = pathlib.Path(config["gate"])
    for statement in config["statements"]:
        spark.sql(statement)
        gate.touch()
        while gate.exists():
            time.sleep(0.05)
"""


@pytest.fixture
def chance(request):
    return random.Random(f"{SEED} {request.node.name}")


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("tables") / "site") as site:
        site.upload(CODE + JOBS, name="code")
        yield Context(site, "shop", **{"max-jobs": 2})


def inspect(shop):
    """Does what `checkpoint verify` does. Returns its messages, and the files that have checksums."""
    place = place_of(shop.live.cluster.layout.settings_file("s1"))
    found = repair.inspect(place.files, shop.id, place.secret)
    tables = TableFiles(place.files, shop.id).saved(found.base)
    recorded = sorted(shop.folder / table.path / one.name for table in tables for one in table.files)
    return " ".join(str(fault.error) for fault in found.faults), recorded


def create(shop, table, layout=""):
    shop.live.sql(f"create table {table} using parquet {layout} as {ROWS}")
    return shop.files(f"warehouse/tables/{table}/**/part-*")


def count(shop, table):
    return shop.evaluate(f"len(spark.table('{table}').collect())")


def await_refusal(shop, table, file):
    shop.live.eventually(
        lambda: str(count(shop, table)), lambda text: "is damaged" in text and file.name in text
    )


def test_checksums_follow_every_kind_of_write(shop):
    def check(step):
        assert inspect(shop) == ("", shop.files("warehouse/tables/**/part-*")), step

    create(shop, "flat")
    for statement in (
        "create schema other",
        f"create table other.days using csv partitioned by (day) as {ROWS}",
        f"insert into other.days {ROWS}",
        "insert overwrite other.days partition (day = 1) select 1 where false",
        "alter table other.days partition (day = 0) rename to partition (day = 5)",
        "truncate table other.days",
        f"insert overwrite other.days {ROWS}",
        "alter table other.days drop partition (day = 0)",
        "alter table other.days rename to other.renamed",
        "drop schema other cascade",
    ):
        shop.live.sql(statement)
        check(statement)
    for write in (
        f"parquet('{shop.folder}/warehouse/tables/flat')",
        "partitionBy('day').saveAsTable('flat')",
    ):
        assert shop.evaluate(f"spark.sql('{ROWS}').write.mode('overwrite').{write} or 1") == 1
        check(write)
    dynamic = "spark.conf.set('spark.sql.sources.partitionOverwriteMode', 'dynamic')"
    one_day = f"spark.sql('{ROWS}').where('day = 1').write.mode('overwrite').insertInto('flat')"
    assert shop.evaluate(f"{dynamic} or {one_day} or 1") == 1
    check(dynamic)
    assert "boom" in str(
        shop.evaluate("""spark.sql("insert overwrite flat select raise_error('boom'), 1")""")
    )
    assert (inspect(shop)[0], count(shop, "flat")) == ("", 8)


def test_overwrites_beside_saves_of_the_catalog_are_not_damage(shop):
    def write(number):
        rows = f"select /*+ repartition(2) */ id, {number} from range(2) {SLOW}"
        shop.live.sql(f"insert overwrite busy {rows}")
        assert set(shop.files("warehouse/tables/busy/*/part-*")) <= set(inspect_saved())
        shop.live.sql("truncate table busy")

    def inspect_saved():
        return shop.live.until(lambda: inspect(shop)[1])  # empty if another save has just replaced the index

    create(shop, "busy", "partitioned by (day)")
    with repeating(write, lambda n: shop.live.sql(f"create or replace view v as select {n} id")) as (
        written,
        _,
    ):
        deadline = time.monotonic() + 12
        while time.monotonic() < deadline:
            assert not inspect(shop)[0]
    assert written


def test_a_new_driver_tells_damage_from_unsaved_writes(shop, tmp_path, chance):
    statements = [
        "truncate table a",
        "alter table b drop partition (day = 0)",
        "insert overwrite c partition (day = 1) select 1 where false",
    ]
    for table in "abc":
        create(shop, table, "partitioned by (day)")
    file, gate = chance.choice(create(shop, "lossy")), tmp_path / "gate"
    config = {"gate": str(gate), "statements": statements}
    shop.live.start("code", "job:steps", "shop", config, onFailover="fail")
    for statement in statements:
        shop.live.until(gate.exists)
        assert not inspect(shop)[0]
        if statement != statements[-1]:
            gate.unlink()
    file.unlink()
    shop.kill_driver()
    assert file.name in str(count(shop, "lossy"))
    assert [count(shop, table) for table in "abc"] == [0, 4, 4]
    shop.await_health("contexts_damaged", 1)
    shop.live.sql("alter table lossy rename to moved")
    assert file.name in str(count(shop, "moved"))
    shop.live.sql("drop table moved")
    shop.await_health("contexts_damaged", 0)
    assert not inspect(shop)[0]


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("layout", ["", "partitioned by (day)"])
def test_damage_outlasts_an_append_and_fails_queries(shop, chance, harm, layout):
    table = f"t_{harm}_{len(layout)}"
    file = chance.choice(create(shop, table, layout))
    with damaged(file, harm, chance):
        shop.live.sql(f"insert into {table} {ROWS}")
        assert file.name in inspect(shop)[0]
        await_refusal(shop, table, file)
    assert count(shop, table) == 16
    assert not inspect(shop)[0]


def test_an_emptied_partition_is_reported_but_does_not_fail_queries(shop):
    files = create(shop, "emptied", "partitioned by (day)")
    for file in files[:2]:
        file.unlink()
    shop.live.sql("insert into emptied values (9, 9)")
    assert files[0].name in inspect(shop)[0]
    shop.await_health("contexts_damaged", 1)
    assert count(shop, "emptied") == 5
    shop.live.sql(f"insert overwrite emptied {ROWS}")
    shop.await_health("contexts_damaged", 0)


def test_backups_notice_damage_and_repair_restores_or_discards_files(shop, tmp_path, chance):
    saved = create(shop, "orders")
    shop.command("backup", "create", tmp_path)
    shop.live.sql("insert into orders values (9, 9)")
    (unsaved,) = set(shop.files("warehouse/tables/orders/part-*")) - set(saved)
    damage(saved[0], "truncation", chance)
    damage(saved[1], "deletion", chance)
    damage(unsaved, "bit", chance)
    done = shop.live.command("backup", "create", tmp_path, "--keep", "1", exit_code=1)
    assert "3 files are damaged" in done.stdout + done.stderr
    result = json.loads(shop.command("checkpoint", "repair", "--from", tmp_path, "--json", code=1))
    assert len(result[shop.id]["restored"]) == 2
    await_refusal(shop, "orders", unsaved)
    assert unsaved.name in shop.command("checkpoint", "repair", shop.id, "--accept-loss")
    assert shop.live.column("orders") == list(range(8))
    shop.command("backup", "create", tmp_path)
    shop.command("backup", "restore", tmp_path, "--context", "shop", "--as", "copy")
    shop.live.running("copy", 240)
    shop.live.sql("insert into orders values (8, 8)", "copy")
    assert shop.live.column("orders", "copy") == list(range(9))
    shop.command("checkpoint", "verify")


def test_writes_during_a_rollback_are_not_damage(tmp_path):
    site = released_site(tmp_path)
    release = site.environment.pop("PYTHONPATH")
    with site:
        shop = Context(site, "shop")
        assert create(shop, "days", "partitioned by (day)") == inspect(shop)[1]
        site.upload(CODE, name="code")
        stream = Stream(shop, tmp_path / "input")
        stream.check()
    site.environment["PYTHONPATH"] = release
    with site:
        site.running("shop", 240)
        assert site.column("days") == list(range(8))
        site.sql("truncate table days partition (day = 0)")
        stream.check()
    del site.environment["PYTHONPATH"]
    assert inspect(shop) == ("", [])
    with site:
        site.running("shop", 240)
        site.sql("insert into days values (9, 1)")
        assert site.column("days") == [1, 3, 5, 7, 9]
        assert inspect(shop) == ("", shop.files("warehouse/tables/**/part-*"))
        stream.check()
        shop.command("checkpoint", "verify")


@pytest.fixture(scope="module")
def stream(shop, tmp_path_factory):
    stream = Stream(shop, tmp_path_factory.mktemp("stream") / "input")
    assert [stream.drain() for _ in range(3)] == ["drained"] * 3
    return stream


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize(
    "pattern",
    [
        *("metadata", "offsets/{last}", "offsets/{previous}", "commits/{last}"),
        *("sources/0/{last}", "sources/0/{previous}", "state/0/0/{last}.delta"),
    ],
)
def test_a_stream_names_its_damaged_file_and_continues_when_it_is_back(stream, chance, pattern, harm):
    last = max(int(file.name) for file in stream.folder.glob("commits/[0-9]*"))
    name = pattern.format(last=last, previous=last - 1)
    (file,) = stream.folder.glob(name.replace("sources/0/9", "sources/0/9.compact"))
    with damaged(file, harm, chance):
        result = stream.drain(add=name.startswith("state"))
    if result == "drained":  # Spark repeats an uncommitted batch, and some bits do not affect LZ4's output
        assert (name.partition("/")[0], harm) in (("commits", "deletion"), ("state", "bit"))
    else:
        assert f"{stream.folder.name}/{name}" in result["message"]
    if harm == HARMS[-1]:
        stream.check()


def test_verify_and_backups_name_a_damaged_log_of_a_stream(tmp_path, shop, stream, chance):
    file = max(stream.folder.glob("sources/0/[0-9]*"), key=lambda one: int(one.stem))
    name = str(file.relative_to(shop.folder))
    with damaged(file, "bit", chance):
        assert name in shop.command("checkpoint", "verify", shop.id, code=1)
        done = shop.live.command("backup", "create", tmp_path, exit_code=1)
        assert name in done.stdout + done.stderr
    shop.command("backup", "create", tmp_path)
