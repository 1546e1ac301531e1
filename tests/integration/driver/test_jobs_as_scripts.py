"""What `spark-submit` runs, runs as a job as it is: with arguments, exit codes, processes and threads of its own."""

from __future__ import annotations

import json
from typing import Any

import pytest

from checkpoint import layout
from tests.integration.driver.making import MAKE
from tests.integration.harness.driver_client import Running, eventually

REPORT = """
import argparse
import logging
import os
import sys
from dataclasses import dataclass

from pyspark import SparkContext
from pyspark.sql import SparkSession
from pyspark.sql.functions import udf

RATE = 3


@dataclass
class Sale:
    amount: int


def dearer(sale):
    return Sale(sale.amount * RATE)


@udf(returnType="long", useArrow=False)
def twice(number):
    return dearer(Sale(number)).amount - number


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--day", required=True)
    parser.add_argument("--rate", type=str)
    given = parser.parse_args()
    logging.basicConfig(format="%(levelname)s: %(message)s", level=logging.INFO)
    logging.getLogger("report").info("the report of %s at %s", given.day, given.rate)
    spark = SparkSession.builder.appName("report").master("local[4]").getOrCreate()
    print(parser.prog, os.path.basename(__file__), sys.argv[0] == __file__, os.path.exists(__file__))
    print(sum(sale.amount for sale in spark.sparkContext.parallelize([Sale(1), Sale(2)]).map(dearer).collect()))
    print([row[0] for row in spark.range(3).select(twice("id")).collect()])
    spark.stop()
    context = SparkContext(appName="once more")
    print(context.parallelize(range(4)).sum())
    context.stop()


if __name__ == "__main__":
    main()
"""
PROCESSES = """
import atexit
import multiprocessing
import os
import sys
import threading
import time
import warnings

warnings.filterwarnings("ignore", ".* is multi-threaded", DeprecationWarning)  # of os.fork, since Python 3.12


def square(number):
    return number * number


def late():
    started.wait()
    print("a thread's last word")


if __name__ == "__main__":
    for method in ("fork", "spawn"):
        with multiprocessing.get_context(method).Pool(2) as pool:
            print(method, pool.map(square, range(4)))
    child = os.fork()
    if child == 0:
        print("child")
        sys.exit(7)
    print("its code", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    atexit.register(print, "the end")
    started = threading.Event()
    threading.Thread(target=late).start()
    started.set()
"""


def printed(running: Running, event: dict[str, Any], last: str) -> list[str]:
    """The lines of a job's output, once the last one is there."""
    folder = layout.log_folder(event["job_id"], 1)

    def output() -> str:
        return b"".join(
            running.files.read(f"{folder}/{name}") for name in sorted(running.files.names(folder))
        ).decode()

    assert eventually(lambda: last in output()), output()
    return output().splitlines()


def test_a_script_for_spark_submit_runs_as_it_is(running: Running) -> None:
    event = running.run(REPORT, "daily:__main__", arguments=["--day", "2026-01-01", "--rate", 1.50])
    assert (event["kind"], event["result"]) == ("finished", "null"), event["error"]
    assert printed(running, event, "\n6\n") == [
        "INFO: the report of 2026-01-01 at 1.5",
        "warning: spark.master is ignored, because it applies to the whole Spark application. "
        "Create the context with the setting launcher.spark.master",
        "daily.py daily.py True True",
        "9",
        "[0, 2, 4]",
        "6",
    ]


def test_a_script_finds_named_dataframes_as_tables(running: Running) -> None:
    running.value(MAKE, n=3, name="for_scripts")
    script = """
from pyspark.sql import SparkSession
spark = SparkSession.builder.getOrCreate()
print(spark.table("for_scripts").count(), spark.sql("select max(twice) from for_scripts").first()[0])
"""
    assert printed(running, running.run(script, "job:__main__"), "4") == ["3 4"]


def test_a_script_has_processes_and_threads_and_ends_when_they_have(running: Running) -> None:
    event = running.run(PROCESSES, "job:__main__")
    assert event["kind"] == "finished", event["error"]
    assert printed(running, event, "the end") == [
        "fork [0, 1, 4, 9]",
        "spawn [0, 1, 4, 9]",
        "child",
        "its code 7",
        "a thread's last word",
        "the end",
    ]


@pytest.mark.parametrize(
    ("source", "kind", "text"),
    [
        ("import sys; sys.exit(0)", "finished", ""),
        ("import os; os._exit(0)", "finished", ""),
        ("import sys; sys.exit(3)", "failed", "the script ended with exit code 3"),
        ("import sys; sys.exit('no such day')", "failed", "the script ended with exit code 1: no such day"),
        ("import argparse; argparse.ArgumentParser().parse_args()", "failed", "exit code 2"),
        ("1 / 0", "failed", "division by zero"),
        ("if True", "loading_failed", "SyntaxError"),
    ],
)
def test_the_exit_code_of_a_script_tells_whether_it_failed(
    running: Running, source: str, kind: str, text: str
) -> None:
    event = running.run(source, "job:__main__", arguments=["--unknown"])
    assert event["kind"] == kind, event["error"]
    assert text in json.dumps(event["error"])


@pytest.mark.parametrize("name", ["calendar", "time"])
def test_a_script_may_have_the_name_of_a_module_of_python(running: Running, name: str) -> None:
    event = running.run("print('mine')", f"{name}:__main__")
    assert printed(running, event, "mine") == ["mine"]


def test_a_module_of_a_package_runs_as_with_python_m(running: Running) -> None:
    files = {
        "shop/__init__.py": "",
        "shop/rates.py": "RATE = 2",
        "shop/__main__.py": "from .rates import RATE\nprint(RATE)",
    }
    package = running.uploads.wheel(
        {**files, "shop/day.py": "from . import rates\nprint(rates.RATE, __package__)"}
    )
    assert printed(running, running.run(package, "shop.day:__main__"), "shop") == ["2 shop"]
    assert printed(running, running.run(package, "shop:__main__"), "2") == ["2"]
    missing = running.run(package, "shop.night:__main__")
    assert missing["kind"] == "not_found"
    assert missing["error"]["message"] == "module shop.night was not found for main class shop.night:__main__"
