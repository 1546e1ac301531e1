"""Caches Py4J's lookups of Java classes and their static methods.

To call `jvm.functions.col`, Py4J first makes two reflection requests to the JVM. PySpark does this for every column, so without
the cache, half of a small query's JVM calls would be lookups whose results never change.
"""

from __future__ import annotations

from typing import Any

from py4j import java_gateway
from py4j.java_gateway import JavaClass, JavaMember, JavaObject, JVMView

_PLAIN_TYPES = frozenset({str, int, float, bool, type(None)})


def install() -> None:
    """Enables the cache for all threads of this process."""
    _remember(JVMView, JavaClass)
    _remember(JavaClass, JavaMember)
    _release_objects_promptly()
    _pass_plain_arguments()
    plain = java_gateway.java_import

    def java_import(jvm_view: Any, import_str: str) -> Any:
        """Calls Py4J's `java_import` and clears the cache, because an import can change which class a name refers to."""
        response = plain(jvm_view, import_str)
        for name, value in list(vars(jvm_view).items()):
            if isinstance(value, JavaClass):
                vars(jvm_view).pop(name, None)
        return response

    java_gateway.java_import = java_import


def _release_objects_promptly() -> None:
    """Stops Py4J's Java objects from caching their method wrappers. Recreating a wrapper needs no JVM call.

    A cached wrapper refers back to its object. That cycle keeps the object alive in the JVM until Python's next garbage
    collection, and so also retains any version of a named object that the Java object reads.
    """
    plain = JavaObject.__getattr__

    def find(target: Any, name: str) -> Any:
        if name.startswith("_") or target._auto_field:
            return plain(target, name)
        return JavaMember(name, target, target._target_id, target._gateway_client)

    JavaObject.__getattr__ = find


def _pass_plain_arguments() -> None:
    """Stops Py4J from offering numbers and strings to all of its converters, none of which accepts them."""
    plain = JavaMember._get_args

    def convert(member: Any, arguments: tuple[Any, ...]) -> Any:
        are_plain = all(type(each) in _PLAIN_TYPES or isinstance(each, JavaObject) for each in arguments)
        return (arguments, ()) if are_plain else plain(member, arguments)

    JavaMember._get_args = convert


def _remember(owner: type, kind: type) -> None:
    """Patches `owner.__getattr__` to store each result of type `kind` as an instance attribute, so it is looked up only once."""
    plain = owner.__getattr__  # type: ignore[attr-defined]

    def find(proxy: Any, name: str) -> Any:
        found = plain(proxy, name)
        if isinstance(found, kind):
            vars(proxy)[name] = found
        return found

    owner.__getattr__ = find  # type: ignore[attr-defined]
