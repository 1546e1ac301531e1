"""Gives patched PySpark methods their original docstrings, which `help()` and notebooks show."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from pyspark import RDD, SparkContext, StatusTracker
from pyspark.sql import SparkSession

_PATCHED = (SparkContext, SparkSession, SparkSession.Builder, StatusTracker, RDD)


@contextmanager
def keeping_docstrings() -> Iterator[None]:
    """Each method that is replaced inside the block gets the docstring of the method that it replaces."""
    originals = [(owner, dict(vars(owner))) for owner in _PATCHED]
    yield
    for owner, methods in originals:
        for name, original in methods.items():
            patched = vars(owner)[name]
            if patched is not original and (callable(original) or isinstance(original, classmethod)):
                function = getattr(patched, "__func__", patched)
                patched.__doc__ = function.__doc__ = original.__doc__
