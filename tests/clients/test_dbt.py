"""dbt's seeds, views, tables and tests: with dbt-fabricspark over Livy, and with dbt-spark over the binary Thrift port."""

import json

from tests.clients.balancer import Fault
from tests.clients.cluster import PASSWORD, login

PROJECT = {
    "dbt_project.yml": "{name: shop, profile: shop, flags: {send_anonymous_usage_stats: false}}",
    "seeds/orders.csv": "region,amount,day\nnorth,1,2026-01-01\nnorth,2,2026-01-02\nsouth,4,2026-01-02\n",
    "models/large.sql": "select * from {{ ref('orders') }} where amount > 1",
    "models/totals.sql": "{{ config(materialized='table') }} select sum(amount) as total from {{ ref('large') }}",
    "tests/adds_up.sql": "select sum(total) from {{ ref('totals') }} having not sum(total) <=> 6",
    "tests/has_days.sql": "select * from {{ ref('large') }} where day is null",
}
ON_NAMED_DATA = {
    "dbt_project.yml": PROJECT["dbt_project.yml"],
    "models/as_view.sql": "select * from default.dbt_sales",
    "models/as_table.sql": "{{ config(materialized='table') }} select * from {{ ref('as_view') }}",
    "models/growing.sql": "{{ config(materialized='incremental') }} select * from default.dbt_sales "
    "{% if is_incremental() %} where id > (select max(id) from {{ this }}) {% endif %}",
}
NAMING = """
def name(spark, env, config):
    env.named_objects.update("dbt_sales", lambda: spark.range(config["first"], config["end"]))

def counts(spark, env, config):
    return [spark.table(f"marts.{model}").count() for model in ("as_view", "as_table", "growing")]
"""
DBT = """
import subprocess, sys, pathlib

def dbt(command):
    subprocess.run([pathlib.Path(sys.executable).with_name("dbt"), *command.split()], check=True, stdin=subprocess.DEVNULL)
"""


def write_project(folder, balancer, project=PROJECT):
    target = {
        "type": "fabricspark",
        "method": "livy",
        "livy_mode": "local",
        "livy_url": f"http://ann:{PASSWORD}@{balancer.host}:{balancer.port}",
        "spark_config": {"name": "dbt"},
        "lakehouse": "marts",
        "schema": "marts",
        "threads": 4,
        "poll_wait": 1,
    }
    write_files(folder, target, project)


def thrift_target(port, context, schema):
    return {
        "type": "spark",
        "method": "thrift",
        "host": "127.0.0.1",
        "port": port,
        "auth": "CUSTOM",
        "user": "ann",
        "password": PASSWORD,
        "schema": schema,
        "threads": 4,
        "poll_interval": 1,
        "server_side_parameters": {"spark.jobserver.context": context},
    }


def write_files(folder, target, project):
    files = {**project, "profiles.yml": json.dumps({"shop": {"target": "ours", "outputs": {"ours": target}}})}
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)


def statuses(shell, folder, command):
    shell.run(f"dbt('{command}')")
    results = json.loads((folder / "target/run_results.json").read_text())["results"]
    return sorted(each["status"] for each in results)


def test_the_thrift_method_builds_models_and_finds_them_after_the_driver_died(
    live, shop, thrift_port, client, tmp_path
):
    named = {
        "models/named.sql": "select * from default.sales",
        "tests/all_sales.sql": "select 1 from {{ ref('named') }} having count(*) != 1000",
    }
    write_files(tmp_path, thrift_target(thrift_port, shop, "thrift_marts"), PROJECT | named)
    shell = client("dbt", DO_NOT_TRACK="1")
    shell.run(DBT)
    assert statuses(shell, tmp_path, "build") == ["pass"] * 3 + ["success"] * 4
    live.kill_driver(shop)
    assert statuses(shell, tmp_path, "test") == ["pass"] * 3
    assert statuses(shell, tmp_path, "run") == ["success"] * 3


def test_later_runs_find_session_and_tables_after_server_and_driver_died(live, balancer, client, tmp_path):
    def run(command):
        return statuses(shell, tmp_path, command)

    write_project(tmp_path, balancer)
    shell = client("dbt", DO_NOT_TRACK="1")
    shell.run(DBT)
    built = run("build")
    assert built == ["pass"] * 2 + ["success"] * 3

    context = live.get("/jobs?limit=1")[0]["context"]
    balancer.current = live.owner(context)
    live.kill_driver(context)
    live.kill_server(balancer.current)
    orders = [
        *(balancer.inject(fault, "GET .*/statements/", seconds=2) for fault in (Fault.REFUSED, Fault.HELD)),
        *(balancer.inject(fault, "POST .*/statements") for fault in (Fault.FAILED, Fault.CLOSED)),
    ]
    assert run("test") == ["pass"] * 2
    assert all(order.met.is_set() for order in orders)
    assert run("build") == built
    assert balancer.requests.count("POST /sessions") == 1
    assert live.ask("DELETE", f"/sessions/{(tmp_path / 'livy-session-id.txt').read_text()}").status == 200


def test_a_view_a_table_and_an_incremental_model_are_built_on_named_data(live, balancer, client, tmp_path):
    context, code = live.context(), live.upload(NAMING)
    live.value(code, f"{code}:name", context, {"first": 0, "end": 3})
    body = json.dumps({"kind": "sql", "conf": {"spark.jobserver.context": context}})
    session = live.ask("POST", "/sessions", body, headers=login("ann")).json["id"]
    live.eventually(lambda: live.get(f"/sessions/{session}")["state"], "idle".__eq__)
    write_project(tmp_path, balancer, {**ON_NAMED_DATA, "livy-session-id.txt": str(session)})
    shell = client("dbt", DO_NOT_TRACK="1")
    shell.run(DBT)
    shell.run("dbt('build')")
    assert live.value(code, f"{code}:counts", context) == [3, 3, 3]

    live.value(code, f"{code}:name", context, {"first": 1, "end": 5})
    assert live.value(code, f"{code}:counts", context) == [4, 3, 3]
    shell.run("dbt('build')")
    assert live.value(code, f"{code}:counts", context) == [4, 4, 5]
    assert live.ask("DELETE", f"/contexts/{context}").status == 200
