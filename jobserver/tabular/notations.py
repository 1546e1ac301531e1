"""The loader's notations of values as JSON, with which executors read the files of a streaming table (`Notations.java`). Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from jobserver.tabular import dates, grids, layout, numbers
from jobserver.tabular.interpretations import FALSE, MARKS, NO, TRUE, YES
from jobserver.tabular.lookalikes import PLACEHOLDERS


def exported() -> dict[str, Any]:
    """`patterns` are for Java. `days` has, for each order, the patterns of a date with the groups of its year, month and day."""
    named = [
        ("year first", "$1$5 $3$7 $4$8"),
        ("day name", "$3 $2 $1"),
        ("name day", "$3 $1 $2"),
        ("compact", "$1 $2 $3"),
    ]
    numeric = {"dmy": ("numeric", "$4 $3 $1"), "mdy": ("numeric", "$4 $1 $3"), "ymd": ("short", "$1 $3 $4")}
    days = {
        "year first": dates.YEAR_FIRST.pattern,
        "day name": dates.DAY_NAME.pattern,
        "name day": dates.NAME_DAY.pattern,
        "compact": r"(\d{4})(\d\d)(\d\d)",
        "numeric": dates.NUMERIC.pattern,
        "short": rf"(?=\d\d\D.*\D\d\d$){dates.NUMERIC.pattern}",
        "time": rf"(?!.*{dates.TIME_RANGE.pattern})(?:{dates.WEEKDAY.pattern})?(.{{6,40}}?)(?:{dates.TIME.pattern})?",
    }
    patterns = {
        **{name: f"(?U)^(?:{pattern})$" for name, pattern in days.items()},
        **{
            name: f"(?!{numbers.PHONE.pattern}$)(?:{numbers.grammar(mark, False).pattern})"
            for name, mark in MARKS.items()
        },
        **{f"lenient {name}": numbers.grammar(mark, True).pattern for name, mark in MARKS.items()},
        **{"null": _words(["", *PLACEHOLDERS]), "true": _words(TRUE + YES), "false": _words(FALSE + NO)},
        **{
            "rule": grids.RULE.pattern,
            "total": f"(?i){layout.TOTAL.pattern}",
            "value": f"(?i){layout.VALUE.pattern}",
        },
        # These three need no rewriting.
        "whole": r"-?(?:0|[1-9]\d*)",
        "plain": r"-?(?:0|[1-9]\d*)(?:\.\d+)?",
        "iso": r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d:\d\d[-+:.\dZ]*)?",
    }
    return {
        "patterns": patterns,
        "days": {order: [own, *named] for order, own in numeric.items()},
        "months": dates.MONTHS | {f"{month:0{width}}": month for month in range(1, 13) for width in (1, 2)},
    }


def _words(words: Iterable[str]) -> str:
    return "(?i)" + "|".join(map(re.escape, sorted(words)))
