"""Two servers that require a login, and the context `shop` with the Spark UI enabled."""

import json
import os
from importlib.metadata import version

import pytest

from jobserver.model.access.users import PasswordHash
from tests.integration.conftest import row_of_ports, start_cluster  # noqa: F401
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.tab import PASSWORD
from tests.integration.web_ui.conftest import AsAdmin, browser  # noqa: F401

YARN_FILTER = (
    "org.apache.hadoop.yarn.server.webproxy.amfilter.AmIpFilter"
    if version("pyspark").startswith("3.")
    else "org.apache.spark.deploy.yarn.AmIpFilter"
)
JOBS = """
import time

def query(spark, env, config):
    spark.sparkContext.setJobDescription("uses " + config["password"])
    frame = spark.range(1000).selectExpr("id % 3 as k").cache()
    return len(frame.groupBy("k").count().collect())

def prints(spark, env, config):
    text = config["text"] + " " + config["password"]
    spark.sparkContext.parallelize([1], 1).foreach(lambda _: print(text, flush=True))

def sleeps(spark, env, config):
    spark.sparkContext.parallelize([1], 1).foreach(lambda _: time.sleep(600))

def port(spark, env, config):
    return spark.sparkContext.uiWebUrl

def as_on_yarn(spark, env, config):
    '''Does what Spark's YARN backend does when an application master registers.'''
    jvm, name = spark._jvm, config["filter"]
    jvm.java.lang.System.setProperty("spark.ui.proxyBase", "/proxy/application_1")
    given = {"PROXY_HOSTS": "127.0.0.2", "PROXY_URI_BASES": "http://localhost:1/proxy/application_1"}
    handlers = spark._jsc.sc().ui().get().getDelegatingHandlers().iterator()
    while handlers.hasNext():
        handlers.next().addFilter(name, name, jvm.PythonUtils.toScalaMap(given))
"""


@pytest.fixture(scope="session")
def live(start_cluster, row_of_ports, tmp_path_factory):  # noqa: F811
    users = tmp_path_factory.mktemp("users") / "users.yaml"
    password = str(PasswordHash.of(PASSWORD, os.urandom(16)))
    users.write_text(json.dumps({"users": {"admin": {"password": password, "permissions": ["*"]}}}))
    sections = {
        "server": {"connect_port": row_of_ports(12) + 10},
        "ha": {"standby": "cold"},
        "driver": {"warm_drivers": 0},
        "access": {"users_file": str(users)},
    }
    with no_process_left(start_cluster(tmp_path_factory.mktemp("cluster"), servers=2, **sections)) as cluster:
        running = AsAdmin(cluster)
        running.upload(JOBS, name="jobs")
        running.context("shop", **{"spark.ui.enabled": "true"})
        yield running
