"""Gives patched PySpark methods their original docstrings, which `help()` and notebooks show."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from pyspark import RDD, SparkContext, StatusTracker
from pyspark.sql import SparkSession

_PATCHED = (SparkContext, SparkSession, SparkSession.Builder, StatusTracker, RDD)


@contextmanager
def keeping_docstrings() -> Iterator[None]:
    """Each method that is replaced inside the block gets the name, signature and docstring of the method that it replaces."""
    originals = [(owner, dict(vars(owner))) for owner in _PATCHED]
    yield
    for owner, methods in originals:
        for name, method in methods.items():
            patched, original = _function(vars(owner)[name]), _function(method)
            if patched is not original and inspect.isfunction(patched) and inspect.isfunction(original):
                functools.update_wrapper(patched, original)


def _function(method: Any) -> Any:
    return getattr(method, "__func__", method)
