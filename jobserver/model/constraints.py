"""The constraints of a stored table, which its description holds (`TableDetails.description`). Pure.

The member `checks` is a list of objects with a `name`, a SQL `condition` and the `settings` that it is evaluated with
(`Check.java`). The member `notNull` is a list of paths of names.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from functools import lru_cache


@dataclass(frozen=True, slots=True)
class Check:
    """A CHECK constraint. A row violates it if `condition` is false."""

    name: str
    condition: str


@dataclass(frozen=True, slots=True)
class Constraints:
    """A path in `not_null` has a column's name, followed by the names of nested fields."""

    checks: tuple[Check, ...] = ()
    not_null: tuple[tuple[str, ...], ...] = ()


@lru_cache(maxsize=256)
def constraints_in(description: str) -> Constraints:
    """The constraints in a table's description."""
    members = json.loads(description)
    checks = tuple(Check(each["name"], each["condition"]) for each in members.get("checks", ()))
    return Constraints(checks, tuple(map(tuple, members.get("notNull", ()))))
