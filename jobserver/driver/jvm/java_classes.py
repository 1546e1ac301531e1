"""Locates the driver's jar, which is built from `jobserver/jvm/java`, and instantiates its classes."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any

from jobserver.driver.config import BrokenConfig, DriverConfig
from jobserver.driver.jvm.java import find_java
from jobserver.jvm.build import driver_jar
from jobserver.model.errors import LocalPartFailed
from jobserver.pyspark_compat import handles


def jar(config: DriverConfig) -> Path:
    """The driver's jar. The first driver of a machine may have to build it. Raises BrokenConfig."""
    try:
        return driver_jar(find_java(config).executable, config.archive_dir, config.dir)
    except LocalPartFailed as error:
        raise BrokenConfig(error.message) from error


def named(context: Any, name: str) -> Any:
    """The Java class `name` in the driver's jar. Calling the result creates an instance."""
    return getattr(handles.jvm(context), f"jobserver.{name}")


def new(context: Any, name: str, *arguments: Any) -> Any:
    """Creates an object of a class in the driver's jar."""
    return named(context, name)(*arguments)


def list_of(context: Any, objects: Sequence[Any]) -> Any:
    """A Java list of Java objects. Unlike Py4J's conversion, it takes one call."""
    return _list_builder(context)(*references(context, objects))


def references(context: Any, objects: Sequence[Any]) -> tuple[Any, str]:
    """The arguments of `ObjectLists.of`. The caller must keep the objects alive until the JVM has received them."""
    return handles.gateway(context).java_gateway_server, " ".join(map(handles.object_id, objects))


@cache
def _list_builder(context: Any) -> Any:
    return named(context, "ObjectLists").of


def new_from_jar(context: Any, other_jar: Path, full_name: str, *arguments: Any) -> Any:
    """Loads the class `full_name` from `other_jar` in a new class loader, and calls its only constructor."""
    gateway = handles.gateway(context)
    java = gateway.jvm.java
    urls, values = gateway.new_array(java.net.URL, 1), gateway.new_array(java.lang.Object, len(arguments))
    urls[0] = java.io.File(str(other_jar)).toURI().toURL()
    for index, value in enumerate(arguments):
        values[index] = value
    loader = java.net.URLClassLoader(urls, java.lang.Thread.currentThread().getContextClassLoader())
    return loader.loadClass(full_name).getConstructors()[0].newInstance(values)
