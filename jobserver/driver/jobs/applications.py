"""Turns the order for an application (`model/applications.py`) into one for a script.

A Python script is fetched by Spark, as the user for whom that works, and runs like an uploaded one. The main class of a jar
makes a SparkContext, stops it, and may call System.exit, none of which the driver's JVM could survive. So it gets a JVM of its
own, as the child of a job process (`job_process/spark_submit.py`).
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import sys
from dataclasses import replace
from pathlib import Path

from py4j.protocol import Py4JJavaError
from pyspark.errors import PySparkException

from jobserver.driver.code.uploads import DriverBinary
from jobserver.driver.config import DriverConfig, properties_text, spark_settings
from jobserver.driver.job_process import spark_submit
from jobserver.driver.job_process.loading import SCRIPT, LoadRefused
from jobserver.driver.jobs.orders import RunOrder
from jobserver.driver.jvm import archive
from jobserver.driver.jvm.java import command, find_java
from jobserver.driver.spark.root import Spark
from jobserver.driver.startup import jvm_environment, write_private
from jobserver.model import BinaryType, OutcomeKind
from jobserver.model.applications import Application
from jobserver.model.launch_spec import launch_spec

_OF_THE_MACHINE = ("spark.driver.", "spark.port.", "spark.kubernetes.", "spark.local.dir", "spark.ui.enabled")
"""Those of a driver's default settings that a jar gets, too: where it may listen and write. For the rest it expects Spark's."""


def as_script(order: RunOrder, config: DriverConfig, spark: Spark) -> RunOrder:
    """The order for the script that runs the application. Raises LoadRefused."""
    application = Application(**json.loads(order.config))
    folder = config.dir / "applications" / f"{order.ref.job_id}-{order.ref.attempt}"
    folder.mkdir(parents=True)
    if application.is_jar:
        script, arguments = Path(spark_submit.__file__), [str(_launch_file(application, config, folder))]
    else:
        script, arguments = _fetched(application, spark, folder), list(application.arguments)
    digest = hashlib.sha256(script.read_bytes()).hexdigest()
    module = re.sub(r"^(?=\d)|\W", "_", script.stem)
    return replace(
        order,
        main_class=f"{module}:{SCRIPT}",
        binaries=(DriverBinary(script.name, BinaryType.PYTHON, digest, script),),
        config=json.dumps({"arguments": arguments}),
    )


def _fetched(application: Application, spark: Spark, folder: Path) -> Path:
    """Copy the script into the folder. Raises LoadRefused."""
    jvm, context = spark.context._jvm, spark.java.scala_context
    address, name = re.sub(r"^local:", "file:", application.file), application.file_name
    try:
        jvm.org.apache.spark.util.Utils.doFetchFile(
            address, jvm.java.io.File(str(folder)), name, context.conf(), context.hadoopConfiguration()
        )
    except (Py4JJavaError, PySparkException) as error:
        why = error.java_exception.toString() if isinstance(error, Py4JJavaError) else str(error)
        raise LoadRefused(OutcomeKind.LOADING_FAILED, f"{application.file} cannot be read: {why}") from error
    return folder / name


def _launch_file(application: Application, config: DriverConfig, folder: Path) -> Path:
    """Write the command and the environment of the jar's JVM into a file."""
    spec = launch_spec(
        application.settings,
        master="local[*]",
        driver_memory=config.driver_memory,
        python=sys.executable,
        conf=config.spark_conf,
    )
    own = replace(config, spark_conf=dict(spec.spark_conf), driver_memory=spec.driver_memory)
    settings = {
        key: value
        for key, value in spark_settings(own, Path(os.devnull)).items()
        if key in own.spark_conf or key.startswith(_OF_THE_MACHINE)
    }
    properties, launch = folder / "spark.properties", folder / "launch.json"
    write_private(properties, properties_text(settings))
    java = find_java(own)
    main = ("--class", application.class_name) if application.class_name else ()
    program = (*main, application.file, *application.arguments)
    line = command(java, own, archive.using(archive.path_for(own, java)), properties, program)
    write_private(launch, json.dumps({"command": line, "environment": jvm_environment(own, java, settings)}))
    return launch
