"""Decides whether a value in a JSON result is the value that plain Spark returned, in the format that the manual specifies."""

from __future__ import annotations

import json
import math
from decimal import Decimal, InvalidOperation
from typing import Any


def matches(seen: Any, plain: Any, *, null_for_nan: bool = False) -> bool:
    """`plain` is in the form of `statements.tagged`. `null_for_nan` also accepts null for NaN and infinity."""

    def match(seen: Any, plain: Any) -> bool:
        if isinstance(plain, list):
            return isinstance(seen, list) and len(seen) == len(plain) and all(map(match, seen, plain))
        if not isinstance(plain, dict):
            return type(seen) is type(plain) and seen == plain
        ((kind, content),) = plain.items()
        if kind == "struct":
            return match(seen, [value for _, value in content])
        if kind == "map":
            return (
                isinstance(seen, dict)
                and len(seen) == len(content)
                and all(
                    any(match_key(k, key) and match(v, value) for k, v in seen.items())
                    for key, value in content
                )
            )
        if kind == "float" and not math.isfinite(float(content)):
            return seen == str(Decimal(content)) or (null_for_nan and seen is None)
        if kind == "float":
            return isinstance(seen, (float, Decimal)) and float(seen) == float(content)
        if kind == "decimal":
            return _decimal(seen) == Decimal(content)
        return seen == content

    def match_key(seen: str, plain: Any) -> bool:
        return match(seen, plain) or (not isinstance(plain, str) and match(parsed(seen), plain))

    return match(seen, plain)


def parsed(text: Any) -> Any:
    """The value of JSON text. Anything else is returned unchanged."""
    try:
        return json.loads(text, parse_float=Decimal)
    except (TypeError, ValueError):
        return text


def _decimal(value: Any) -> Decimal | None:
    try:
        return Decimal(value) if isinstance(value, (str, int, Decimal)) else None
    except InvalidOperation:
        return None
