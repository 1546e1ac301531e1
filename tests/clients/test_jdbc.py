"""beeline, hive-jdbc 2.3 and 4, PyHive with SQLAlchemy and impyla, over both transports. They share one slow failover."""

import contextlib
import subprocess
import threading
from pathlib import Path

import pyspark
import pytest

from tests.clients.balancer import Fault
from tests.clients.cluster import PASSWORD, PATIENCE
from tests.clients.interpreter import ClientError
from tests.maven import download

SPARK_JARS = Path(pyspark.__file__).with_name("jars") / "*"
HIVE_4 = ("org.apache.hive", "hive-jdbc", "4.0.1", "jar", "standalone")
SPARK_4 = not pyspark.__version__.startswith("3.")
TYPES = """select true, 1y, 2s, 3, 4l, 0.1f, 0.5d, 1.50, 'a', x'00ff', date'2026-01-02', timestamp'2026-01-02 03:04:05.123456',
    timestamp_ntz'2026-01-02 03:04:05.5', array(1), map('k', 1), struct(1 as a), interval 1 year, null""".replace(
    "\n", ""
)
MILLION = "select id, id / 7, 'row ' || id from range(1000000)"
ENDLESS = "select reflect('java.lang.Thread', 'sleep', 600000l) from range(1)"
CONNECT = """
    import impala.dbapi, pandas, sqlalchemy
    engine = sqlalchemy.create_engine(
        f"hive+http://ann:{token}@127.0.0.1:{port}/default", connect_args={"configuration": {"spark.jobserver.context": shop}}
    )
    alchemy = engine.connect()
    pyhive = alchemy.connection.cursor()
    pyhive.arraysize = 10_000
    impyla = impala.dbapi.connect(
        "127.0.0.1", port, user="ann", password=token, auth_mechanism="PLAIN", use_http_transport=True, http_path=f"jdbc/{shop}"
    ).cursor()

    binary_engine = sqlalchemy.create_engine(
        f"hive://ann:{token}@127.0.0.1:{thrift_port}/default?auth=CUSTOM",
        connect_args={"configuration": {"spark.jobserver.context": shop}},
    )
    binary_alchemy = binary_engine.connect()
    binary = binary_alchemy.connection.cursor()
    binary.arraysize = 10_000

    def rows(cursor, text):
        cursor.execute(text)
        return cursor.fetchall()
"""
MANY = """
def make(spark, env, config):
    frame = spark.range(3)
    for n in range(1000):
        env.named_objects.update(f"many_{n}", lambda: frame, strategy="none", storage_level="NONE", force_computation=False)
"""


@contextlib.contextmanager
def talking(command, home, jars=SPARK_JARS):
    """A function that gives the program a line, and returns what follows `=> ` in the next line that begins so."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", jars, f"-Duser.home={home}"]
    with subprocess.Popen([*java, *command], cwd=home, text=True, **pipes) as process:

        def ask(line):
            print(line, file=process.stdin, flush=True)
            deadline = threading.Timer(PATIENCE, process.kill)
            deadline.start()
            try:
                for told in process.stdout:
                    if told.startswith("=> "):
                        return told[3:].strip()
                raise AssertionError(f"the program ended, or did not answer within {PATIENCE:g} s: {line}")
            finally:
                deadline.cancel()

        try:
            yield ask
        finally:
            process.kill()


@pytest.fixture(autouse=True)
def cleared(live, shop):
    """No endless query of a failed test holds the cores of the next."""
    yield
    live.ask("DELETE", f"/jobs?context={shop}")


@pytest.fixture
def address(balancer, shop):
    return f"jdbc:hive2://127.0.0.1:{balancer.port}/default;transportMode=http;httpPath=jdbc/{shop}"


@pytest.fixture
def binary_address(thrift_port, shop):
    return f"jdbc:hive2://127.0.0.1:{thrift_port}/default?spark.jobserver.context={shop}"


def hive_jdbc(address, home, password=PASSWORD, user="ann", version=2):
    """Version 2 is the driver that Spark includes. Version 4 runs with its standalone jar alone, as in a BI tool."""
    jars = download(*HIVE_4) if version == 4 else SPARK_JARS
    return talking([Path(__file__).with_name("HiveJdbc.java"), address, user, password], home, jars)


@pytest.fixture
def jdbc(request, address, tmp_path):
    with hive_jdbc(address, tmp_path, version=getattr(request, "param", 2)) as ask:
        yield ask


@pytest.fixture
def jdbc_4(address, tmp_path):
    with hive_jdbc(address, tmp_path, version=4) as ask:
        yield ask


@pytest.fixture
def beeline(binary_address, tmp_path):
    program = ["-Djline.terminal=none", "org.apache.hive.beeline.BeeLine", "--outputformat=tsv2"]
    with talking([*program, "-u", binary_address, "-n", "bob", "-p", PASSWORD], tmp_path) as ask:
        yield ask


@pytest.fixture
def python(live, shop, balancer, thrift_port, client):
    started = client("jdbc")
    started.run(CONNECT, port=balancer.port, thrift_port=thrift_port, shop=shop, token=live.token("ann"))
    return started


def running(live, shop, count):
    return live.eventually(
        lambda: live.get(f"/jobs?context={shop}&status=running"), lambda jobs: len(jobs) == count
    )


@pytest.mark.parametrize("jdbc", [pytest.param(2, marks=pytest.mark.sample), 4], indirect=True)
def test_hive_jdbc_lists_reads_all_types_cancels_and_repeats_no_write(live, jdbc, balancer, tmp_path):
    assert jdbc("product") == "Spark SQL true"
    assert "[default]" in jdbc("schemas")
    assert jdbc("tables sale_") == "[[sales]]"
    assert jdbc("columns sales") == "[[id, BIGINT], [region, STRING], [amount, BIGINT]]"
    assert jdbc("functions coalesc%") == "[[coalesce]]"
    assert "[DECIMAL, 3]" in jdbc("types")
    assert jdbc("keys sales") == "[] [[spark_catalog]]"
    assert jdbc(TYPES) == (
        "[[true, 1, 2, 3, 4, 0.1, 0.5, 1.50, a, [0, -1], 2026-01-02, 2026-01-02 03:04:05.123456, 2026-01-02 03:04:05.5, "
        '[1], {"k":1}, {"a":1}, 1-0, null]]'
    )
    assert "TABLE_OR_VIEW_NOT_FOUND" in jdbc("select * from nowhere")
    assert "SQLTimeoutException" in jdbc(f"briefly {ENDLESS}")
    before = len(balancer.requests)
    jdbc(f"start {ENDLESS}")
    live.eventually(lambda: len(balancer.requests), lambda now: now > before + 1)  # it has its handle
    assert "cancelled" in jdbc("cancel")

    (folder := tmp_path / "once").mkdir()
    jdbc(f"create table once (n int) using parquet location '{folder}'")
    lost = balancer.inject(Fault.CLOSED)
    assert jdbc("insert into once values (1)") == "[]"
    assert lost.met.is_set()
    assert jdbc("select * from once") == "[[1]]"
    jdbc("drop table once")


def test_hive_jdbc_gets_a_cached_result_until_the_table_changes(live, shop, jdbc):
    def total():
        rows = jdbc("select sum(n) from counts")
        return rows, live.get(f"/jobs?context={shop}&limit=1")[0].get("reused", False)

    jdbc("create table counts as select 1 as n")
    assert [total(), total()] == [("[[1]]", False), ("[[1]]", True)]
    for statement, rows in (
        ("insert into counts values (2)", "[[3]]"),
        ("delete from counts where n = 1", "[[2]]"),
    ):
        jdbc(statement)
        assert [total(), total()] == [(rows, False), (rows, True)]
    jdbc("drop table counts")
    assert "TABLE_OR_VIEW_NOT_FOUND" in total()[0]


@pytest.mark.parametrize("transport", ["address", "binary_address"])
def test_hive_jdbc_4_reads_many_rows_and_learns_its_job(request, live, transport, tmp_path):
    with hive_jdbc(request.getfixturevalue(transport), tmp_path, version=4) as jdbc:
        assert jdbc("tables sale_") == "[[sales]]"
        jdbc("prepare select count(*) from sales where region = ?")
        assert jdbc("with north") == "[[250]]"
        jdbc("open select * from range(20000)")
        assert int(jdbc("sum 30000")) == sum(range(20000))
        assert jdbc("select keyword from sql_keywords() where keyword = 'LATERAL'") == "[[LATERAL]]"
        job_id, log = jdbc("identify select 1").split(" ", 1)
        assert live.job(job_id)["status"] == "FINISHED"
        assert log == f"[The statement is job {job_id}., The job has ended with the status FINISHED.]"


def test_hive_jdbc_on_the_binary_port_previews_an_endless_result(live, binary_address, tmp_path):
    with hive_jdbc(binary_address, tmp_path) as jdbc:
        assert jdbc("preview select id, repeat('x', 1000) from range(1000000000000)") == "[[0], [1], [2]]"
        jdbc(f"start {ENDLESS}")
        (job,) = running(live, "shop", 1)
    assert live.ended(job["jobId"])["status"] == "KILLED", "the client has disconnected"


@pytest.mark.parametrize("version", [2, 4])
def test_hive_jdbc_shows_why_a_binary_connection_is_refused(live, binary_address, tmp_path, version):
    http_port = live.cluster.url(live.ids[0]).replace("http:", "jdbc:hive2:")
    for address, reason in ((binary_address, "authentication is invalid"), (http_port, "transportMode=http")):
        with hive_jdbc(address, tmp_path, "wrong", version=version) as jdbc:
            assert reason in jdbc("product")


@pytest.mark.parametrize("engine", ["engine", "binary_engine"])
@pytest.mark.sample
def test_sqlalchemy_pandas_and_impyla_find_tables_and_columns(python, engine):
    python.run(f"engine = {engine}")
    assert "sales" in python.run("(seen := sqlalchemy.inspect(engine)).get_table_names()")
    assert "sales" in python.run("seen.get_table_names('default')")
    assert "default" in python.run("seen.get_schema_names()")
    assert python.run("[column['name'] for column in seen.get_columns('sales')]") == [
        "id",
        "region",
        "amount",
    ]
    assert python.run("seen.has_table('sales'), seen.has_table('nowhere')") == [True, False]
    assert python.run("pandas.read_sql_query('select sum(amount) as n from sales', engine).n.tolist()") == [
        4500
    ]
    assert python.run("impyla.table_exists('sales'), impyla.database_exists('default')") == [True, True]
    assert python.run("impyla.get_table_schema('sales')")[1] == ["region", "STRING"]


@pytest.mark.parametrize("cursor", ["binary", "impyla"])
def test_python_reads_all_types_and_a_million_rows_and_cancels(live, shop, python, cursor):
    shown = python.run(f"' '.join(map(str, rows({cursor}, text)[0]))", text=TYPES)
    assert shown.replace("b'[1]'", "[1]") == (  # impyla does not decode arrays
        r"True 1 2 3 4 0.1 0.5 1.50 a b'\x00\xff' 2026-01-02 2026-01-02 03:04:05.123456 2026-01-02 03:04:05.500000 "
        '[1] {"k":1} {"a":1} 1-0 None'
    )
    assert python.run(
        f"rows({cursor}, text) == [(n, n / 7, f'row {{n}}') for n in range(10**6)]", text=MILLION
    )
    python.run(
        "binary.execute(text, async_=True)" if cursor == "binary" else "impyla.execute_async(text)",
        text=ENDLESS,
    )
    (job,) = running(live, shop, 1)
    python.run("binary.cancel()" if cursor == "binary" else "impyla.cancel_operation()")
    assert live.job(job["jobId"])["status"] == "KILLED"


def test_all_connections_go_on_after_the_death_of_their_server_and_the_driver(
    live, shop, balancer, jdbc, jdbc_4, beeline, python, tmp_path
):
    balancer.current = owner = live.owner(shop)
    state = ["set factor=2", "create temp view north as select * from sales where region = 'north'"]
    total = "select '=> ' || sum(amount) * ${factor} as total from north"
    assert beeline(";\n".join([*state, total]) + ";") == "2000"
    for text in state:
        jdbc(text)
        jdbc_4(text)
        python.run("pyhive.execute(text), impyla.execute(text), binary.execute(text)", text=text)
    jdbc("create schema reports")
    assert jdbc("create table reports.north using parquet as select * from north") == "[]"
    jdbc("prepare select count(*) * ${factor} from north where region = ?")
    jdbc("open select * from range(2000)")
    first_half = int(jdbc("sum 1000"))
    jdbc_4("open select * from range(3000)")
    first_third = int(jdbc_4("sum 1000"))
    # these sleep only in the driver that will die
    jdbc("select reflect('java.lang.System', 'setProperty', 'nap', '600000')")
    nap = (
        "reflect('java.lang.Thread', 'sleep', bigint(reflect('java.lang.System', 'getProperty', 'nap', '0')))"
    )
    query = f"select id, {nap} from north where id = 4"
    python.run("impyla.execute_async(text), binary.execute(text, async_=True)", text=query)
    write = f"insert overwrite directory '{tmp_path}/out' using json select {nap} as nap from range(1)"
    python.run("pyhive.execute(text, async_=True)", text=write)
    running(live, shop, 3)

    live.kill_driver(shop)
    live.kill_server(owner)

    balancer.inject(Fault.CLOSED)
    assert first_half + int(jdbc("sum 5000")) == sum(range(2000))
    balancer.inject(Fault.CLOSED)
    assert first_third + int(jdbc_4("sum 5000")) == sum(range(3000))
    assert jdbc_4(total) == "[[=> 2000]]"
    assert beeline(total + ";") == "2000"
    assert jdbc("select count(*) from reports.north") == "[[250]]"
    jdbc("drop schema reports cascade")
    assert jdbc("with north") == "[[500]]"
    assert python.run("impyla.fetchall(), binary.fetchall()") == [[[4, "null"]]] * 2
    assert python.run("binary_alchemy.exec_driver_sql(text).scalar()", text=total) == "=> 2000"
    with pytest.raises(ClientError, match="not retried automatically"):
        python.run("pyhive.fetchall()")
    assert not list(tmp_path.glob("out/*.json"))
    assert (
        python.run("rows(impyla, text)[0][0], alchemy.exec_driver_sql(text).scalar()", text=total)
        == ["=> 2000"] * 2
    )
    assert balancer.current != owner


def test_a_binary_connection_breaks_with_its_server_and_the_client_can_connect_to_another(
    live, shop, thrift_port, binary_address, tmp_path
):
    owner, count = live.owner(shop), "select count(*) from sales"
    owner_address = binary_address.replace(f":{thrift_port}/", f":{live.cluster.thrift_ports[owner]}/")
    with hive_jdbc(owner_address, tmp_path) as jdbc:
        assert jdbc(count) == "[[1000]]"
        live.kill_server(owner)
        assert "TTransportException" in jdbc(count)
        assert jdbc("valid") == "false", "a connection pool must discard the connection"
    with hive_jdbc(binary_address, tmp_path) as jdbc:
        assert jdbc(count) == "[[1000]]"


def test_a_thousand_names_are_listed(live, shop, python):
    live.value(live.upload(MANY, name="many"), "many:make", shop, timeout=int(PATIENCE))
    names = {f"many_{n}" for n in range(1000)}
    assert names <= set(python.run("impyla.get_tables(); [row[2] for row in impyla]"))
    assert names <= set(python.run("[row[1] for row in rows(impyla, 'show tables')]"))
    assert python.run("rows(pyhive, 'select count(*) from many_999')") == [[3]]
    for name in names:
        assert live.ask("DELETE", f"/contexts/{shop}/objects/{name}").status == 200


def test_a_move_keeps_all_kinds_of_state_and_tells_once_what_cannot_be_made_again(
    live, shop, python, tmp_path
):
    def rows(text):
        return python.run("rows(pyhive, text)", text=text)

    for name in ("kept", "gone"):
        (tmp_path / name).write_text('{"n": 5}')
        rows(f"create temp view {name} using json options (path '{tmp_path / name}')")
    rows("set time zone 'Asia/Tokyo'")
    rows("create temp view dropped as select 1 as n")
    rows("create temp view first as select n from dropped")
    rows("alter view first as select n + 1 as n from kept")
    rows("alter view first rename to second")
    rows("drop view dropped")
    query = "select n, current_timezone() from second"
    if SPARK_4:
        rows("declare chance double")
        rows("set var chance = rand()")
        rows("create temporary function twice(n double) returns double return n * 2")
        query = "select n, current_timezone(), twice(chance) from second"
    before = rows(query)
    (tmp_path / "gone").unlink()

    moved = live.ask("POST", f"/contexts/{shop}/switchover")
    assert moved.status == 200, str(moved)

    with pytest.raises(ClientError, match=r"did not run.*view gone"):
        rows(query)
    assert rows(query) == before
    assert [name for _, name, temporary in rows("show views") if temporary] == ["kept", "second"]
