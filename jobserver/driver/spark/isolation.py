"""The objects in the JVM that keep a job from stopping Spark, and from changing the Hadoop configuration of other jobs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from pyspark import SparkContext

from jobserver.driver.jvm import java_classes
from jobserver.driver.jvm.java import PATCH
from jobserver.pyspark_compat import handles


@dataclass(frozen=True, slots=True)
class Isolation:
    """`patch`: see `java_source/PatchedContext.java`. `configurations`: see `java_source/JobConfigurations.java`."""

    patch: Any
    configurations: Any


def isolate_jobs() -> Isolation:
    """Call it once, before the SparkContext is created. Raises Py4JError."""
    handles.connect_gateway()
    java_classes.keep(SparkContext, PATCH)  # for the next drivers of this machine
    patch = handles.jvm(SparkContext).org.apache.spark.SparkContext.jobserverMayStop
    configurations = java_classes.new(SparkContext, java_classes.compiled(SparkContext, "JobConfigurations"))
    patch.chooseHadoopWith(configurations)
    return Isolation(patch, configurations)
