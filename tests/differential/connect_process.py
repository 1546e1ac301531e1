"""Runs in the environment of pyspark-client. It has one session for each address: plain Spark's, or the service's."""

from pyspark.sql import SparkSession

from tests.differential import doctests, statements

_sessions = {}


def _session(address):
    if address not in _sessions:
        _sessions[address] = SparkSession.builder.remote(address).create()
    return _sessions[address]


def run(address, texts):
    return statements.run(_session(address), texts)


def doctest_names(modules):
    found = {module: doctests.docstrings(module) for module in modules}
    assert all(found.values()), f"no doctests in {[module for module in modules if not found[module]]}"
    return [name for names in found.values() for name in names]


def run_doctests(address, names):
    return doctests.run(names, lambda: _session(address))


def close(address):
    if address in _sessions:
        _sessions.pop(address).stop()
