"""Spark's launch-time settings have the same effect in a context as under spark-submit."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import zipfile
from pathlib import Path
from typing import Any

import pyspark
import pytest

from jobserver.daemon.from_settings import spec
from jobserver.local.java import find_java
from jobserver.model.contexts.launch_spec import launch_variables
from jobserver.model.contexts.settings import for_storage
from jobserver.settings import Settings
from tests.integration.harness.driver_client import DriverProcess, Running

PROBE = """
import json, os, sys
from pyspark import SparkFiles
from pyspark.sql import SparkSession

def python_side(_):
    import plain_module, zipped_module
    files = [open(SparkFiles.get(name)).read() for name in ("data.txt", "unpacked/inside.txt")]
    return [plain_module.NAME, zipped_module.NAME, *files]

def worker_side(_):
    return [os.environ.get(name) for name in ("WRAPPED", "FOR_EXECUTORS")]

def run(spark, env, config):
    sc, java = spark.sparkContext, spark._jvm.java
    beans = java.lang.management.ManagementFactory
    def origin(loader, name):
        return os.path.basename(loader.getResource(name).toString().removesuffix("!/" + name))
    return {
        "heap": java.lang.Runtime.getRuntime().maxMemory(),
        "collectors": sorted(bean.getName() for bean in beans.getGarbageCollectorMXBeans()),
        "properties": [java.lang.System.getProperty(name) for name in ("only.default", "both", "quoted")],
        "class path": [
            origin(java.lang.ClassLoader.getSystemClassLoader(), name)
            for name in ("META-INF/MANIFEST.MF", "default.txt")
            if name != "default.txt" or not sc.version.startswith("3.")  # that setting is new in Spark 4
        ],
        "user jar first": origin(java.lang.Thread.currentThread().getContextClassLoader(), "META-INF/LICENSE"),
        "library path": java.lang.System.getProperty("java.library.path"),
        "variables": [os.environ.get(name) for name in ("LD_LIBRARY_PATH", "OMP_NUM_THREADS")],
        "application": [sc.master, sc.appName, sc.defaultParallelism],
        "conf": {key: sc.getConf().get(key) for key in config["keys"]},
        "driver": python_side(0),
        "executor": sc.parallelize([0], 1).map(lambda n: python_side(n) + worker_side(n)).first(),
    }

if __name__ == "__main__":
    print(json.dumps(run(SparkSession.builder.getOrCreate(), None, {"keys": sys.argv[1:]})))
"""
SHOWN = ["spark.driver.memory", "spark.executor.memory", "spark.cores.max", "spark.submit.deployMode"]


def zipped(path: Path, name: str, text: str) -> str:
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr(name, text)
    return str(path)


def launch_settings(folder: Path) -> dict[str, str]:
    (folder / "data.txt").write_text("file")
    (folder / "plain_module.py").write_text("NAME = 'plain'")
    python = folder / "wrapped-python"
    python.write_text(f'#!/bin/sh\nWRAPPED=yes exec "{sys.executable}" "$@"\n')
    python.chmod(0o755)
    modules = zipped(folder / "modules.zip", "zipped_module.py", "NAME = 'zipped'")
    return {
        "spark.master": "local[3]",
        "spark.app.name": "compared",
        "spark.submit.deployMode": "client",
        "spark.driver.memory": "700M",
        "spark.driver.memoryOverhead": "3g",
        "spark.driver.cores": "3",
        "spark.executor.memory": "900m",
        "spark.cores.max": "7",
        "spark.driver.defaultJavaOptions": "-Donly.default=1 -Dboth=default -XX:+UseG1GC",
        "spark.driver.extraJavaOptions": "-Dboth=extra '-Dquoted=a b' -XX:TieredStopAtLevel=1",
        "spark.driver.extraClassPath": zipped(folder / "first.jar", "META-INF/MANIFEST.MF", "\n"),
        "spark.driver.defaultExtraClassPath": zipped(folder / "default.jar", "default.txt", ""),
        "spark.driver.extraLibraryPath": str(folder / "native"),
        "spark.driver.userClassPathFirst": "true",
        "spark.jars": zipped(folder / "user.jar", "META-INF/LICENSE", ""),
        "spark.files": str(folder / "data.txt"),
        "spark.archives": zipped(folder / "packed.zip", "inside.txt", "archive") + "#unpacked",
        "spark.submit.pyFiles": f"{folder / 'plain_module.py'},{modules}",
        "spark.pyspark.python": str(python),
        "spark.pyspark.driver.python": sys.executable,
        "spark.executorEnv.FOR_EXECUTORS": "set",
    }


def submitted(folder: Path, settings: dict[str, str]) -> Any:
    script, home = folder / "probe.py", Path(pyspark.__file__).parent
    script.write_text(PROBE)
    local = {"spark.ui.enabled": "false", "spark.local.dir": str(folder)}
    options = [word for key, value in (settings | local).items() for word in ("--conf", f"{key}={value}")]
    variables = {
        "SPARK_HOME": str(home),
        "SPARK_LOCAL_IP": "127.0.0.1",
        "JAVA_HOME": str(find_java().command.resolve().parents[1]),
    }
    done = subprocess.run(
        [home / "bin" / "spark-submit", *options, script, *SHOWN],
        env={**os.environ, **variables},
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout.splitlines()[-1])


def test_a_context_applies_launch_settings_as_spark_submit_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    settings, server = launch_settings(tmp_path), Settings()
    (elsewhere := tmp_path / "submit").mkdir()
    expected = submitted(elsewhere, settings)
    assert (expected["heap"], expected["class path"][0]) == (700 * 2**20, "first.jar")
    expected["conf"]["spark.driver.memory"] = "700m"

    made, passed = (
        spec(
            server,
            for_storage(server.contexts.defaults, {prefix + key: value for key, value in settings.items()}),
        )
        for prefix in ("", "passthrough.")
    )
    assert made == passed
    for name, value in launch_variables(dict(made.spark_conf), os.environ).items():
        monkeypatch.setenv(name, value)
    process = DriverProcess(tmp_path, spark_conf=dict(made.spark_conf), driver_memory=made.driver_memory)
    try:
        assert "error" not in process.facts, process.facts
        assert Running(process, tmp_path).value(PROBE, keys=SHOWN) == expected
    finally:
        process.stop()
