"""Each recipe works as it is written, also after its driver has been killed and a warm driver has taken over."""

from sqlalchemy import make_url

from tests import minio

DELTA_JOB = """
from delta.tables import DeltaTable

def run(spark, env, config):
    return [DeltaTable.forName(spark, "orders").history().count(), spark.conf.get("spark.jars.packages")]
"""


def test_delta(lake, tmp_path):
    lake.follow("Delta Lake", "delta", tmp_path)
    versions, packages = lake.value(
        lake.upload(DELTA_JOB, name="history"), "history:run", "delta", timeout=300
    )
    assert versions == 2
    assert f'"{packages}"' in (tmp_path / "delta.conf").read_text()
    jvm_logs = [log.read_text() for log in lake.cluster.layout.root.glob("s1/drivers/*/jvm.log")]
    assert len(jvm_logs) >= 2
    assert not any("resolving dependencies" in log for log in jvm_logs), "a driver has run Ivy itself"


def test_iceberg(lake, tmp_path):
    lake.follow("Iceberg", "iceberg", tmp_path)


def test_hive_metastore(lake, tmp_path, metastore):
    lake.follow("Hive metastore", "hive", tmp_path, {"metastore:9083": metastore})
    assert lake.ask("DELETE", "/contexts/hive").status == 200
    assert (
        lake.ask("POST", "/contexts/later", (tmp_path / "hive.conf").read_text(), timeout=300).status == 200
    )
    reply = lake.ask(
        "POST", "/jobs?context=later&sync=true&timeout=300", 'sql = "select sum(id) from orders"', timeout=300
    )
    assert reply.json["result"]["rows"] == [[6]]


def test_s3(lake, tmp_path):
    with minio.served(tmp_path / "minio") as server:
        names = {name: getattr(minio, name) for name in ("ACCESS_KEY", "SECRET_KEY", "BUCKET")}
        lake.follow("S3", "s3", tmp_path, {"http://minio:9000": server.endpoint, **names})
        assert server.client().list_objects_v2(Bucket=minio.BUCKET, Prefix="orders/part-")["KeyCount"]


def test_jdbc(lake, tmp_path, databases):
    url = make_url(databases.new())
    names = {"database:3306": f"{url.host}:{url.port}", "shop": url.database}
    lake.follow(
        "JDBC databases", "jdbc", tmp_path, {**names, "USER": url.username, "PASSWORD": url.password or ""}
    )
