"""Speeds up the capture of call sites, which PySpark 4 records for error messages in every operation on a column.

Each capture imports IPython, to find out whether it runs in a notebook. If IPython is not installed, Python searches the whole
import path every time.
"""

from __future__ import annotations

import builtins
import sys
from types import FunctionType
from typing import Any

from pyspark.errors import utils


def install() -> None:
    """Keeps PySpark's own code, but lets it find IPython only if that is loaded. Otherwise, no notebook can be running."""
    if (plain := getattr(utils, "_capture_call_site", None)) is not None:  # Spark 3.5 records no call sites
        names = {**vars(utils), "__builtins__": {**vars(builtins), "__import__": _import}}
        utils._capture_call_site = FunctionType(plain.__code__, names, argdefs=plain.__defaults__)


def _import(name: str, *args: Any) -> Any:
    if name == "IPython" and name not in sys.modules:
        raise ImportError(name)
    return builtins.__import__(name, *args)
