"""Runs doctests of the installed PySpark. The same file runs as a script on both sides, in Livy, and in the Connect client."""

import contextlib
import doctest
import importlib
import json
import os
import sys
import tempfile
from pathlib import Path

FLAGS = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE | doctest.IGNORE_EXCEPTION_DETAIL
AS_DOCUMENTED = "as documented"


def docstrings(module):
    """By name, the doctests of a module that have an example to run. A module that this PySpark lacks has none."""
    try:
        found = doctest.DocTestFinder().find(importlib.import_module(module))
    except ImportError:
        return {}
    return {
        test.name: test for test in found if not all(one.options.get(doctest.SKIP) for one in test.examples)
    }


class _Recorder(doctest.DocTestRunner):
    def __init__(self):
        super().__init__(verbose=False, optionflags=FLAGS)
        self.outcomes = []

    def report_success(self, out, test, example, got):
        self.outcomes.append([example.source, AS_DOCUMENTED])

    def report_failure(self, out, test, example, got):
        self.outcomes.append([example.source, f"printed {got[-1000:]}"])

    def report_unexpected_exception(self, out, test, example, exc_info):
        self.outcomes.append([example.source, f"raised {exc_info[0].__name__}: {exc_info[1]}"[:1000]])


def run(names, session):
    """For each `[module, name]`, the source and outcome of each example. `session` returns the SparkSession."""
    from pyspark.sql import Row, functions

    modules = {module: docstrings(module) for module in {module for module, _ in names}}
    results = []
    for module, name in names:
        test, recorder, spark = modules[module][name], _Recorder(), session()
        with tempfile.TemporaryDirectory() as folder:
            # the names that PySpark's own test runners provide
            test.globs = {"os": os, "tempfile": tempfile, "Row": Row, "sf": functions, **test.globs}
            test.globs.update(spark=spark, temp_path=folder)
            with contextlib.suppress(AttributeError, NotImplementedError):  # Spark Connect has none
                test.globs["sc"] = spark.sparkContext
            recorder.run(test)
        results.append(recorder.outcomes)
    return results


def main(names, result_file):
    from pyspark.sql import SparkSession

    Path(result_file).write_text(
        json.dumps(run(json.loads(names), lambda: SparkSession.builder.getOrCreate()))
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
