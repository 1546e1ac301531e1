"""Checks that a history of concurrent appends and queries is linearizable. No I/O.

Each append adds one unique row to a table, and each query returns all rows. The history is linearizable if the operations can be
put in one order that explains every result, and in which an operation that ended before another one began comes first. Because
rows are never removed, the rules of `violations` decide this without a search.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise


@dataclass(frozen=True, slots=True)
class Append:
    """`acknowledged` is infinite if the append failed or had no response, as it may then take effect at any time, or never."""

    began: float
    acknowledged: float = math.inf


@dataclass(frozen=True, slots=True)
class Read:
    """A successful query. `name` identifies it in messages. All times of a history are from one clock."""

    name: str
    began: float
    ended: float
    rows: Collection[Hashable]


def violations(appends: Mapping[Hashable, Append], reads: Sequence[Read]) -> list[str]:
    """Describes each violation. `appends` is keyed by row. Include a final read, so that rows that disappear are detected."""
    found = [text for read in reads for text in _against_appends(read, appends)]
    return [*found, *_against_earlier_reads(reads), *_forks(reads)]


def _against_appends(read: Read, appends: Mapping[Hashable, Append]) -> Iterator[str]:
    seen = Counter(read.rows)
    if twice := [row for row, count in seen.items() if count > 1]:
        yield f"{read.name} saw {_listed(twice)} more than once"
    if early := [row for row in seen if row not in appends or appends[row].began > read.ended]:
        yield f"{read.name} saw {_listed(early)}, which no client had sent yet"
    missing = {row: append.acknowledged for row, append in appends.items() if row not in seen}
    if stale := [row for row, acknowledged in missing.items() if acknowledged < read.began]:
        yield f"{read.name} is stale: it lacks {_listed(stale)}, acknowledged before it began"
        return
    newest = max((appends[row].began for row in seen if row in appends), default=-math.inf)
    if skipped := [row for row, acknowledged in missing.items() if acknowledged < newest]:
        yield f"{read.name} lacks {_listed(skipped)}, but saw a row that was sent after that was acknowledged"


def _against_earlier_reads(reads: Sequence[Read]) -> Iterator[str]:
    """Compares each read with the largest one that had ended before it began. `_forks` ensures that this contains the others."""
    unfinished = sorted(reads, key=lambda read: read.ended, reverse=True)
    largest: Read | None = None
    for read in sorted(reads, key=lambda read: read.began):
        while unfinished and unfinished[-1].ended < read.began:
            ended = unfinished.pop()
            if largest is None or len(ended.rows) > len(largest.rows):
                largest = ended
        if largest is not None and (lost := _only_in(largest, read)):
            yield f"{read.name} lacks {_listed(lost)}, which {largest.name} had seen before it began"


def _forks(reads: Sequence[Read]) -> Iterator[str]:
    """All results must form one chain, in which each contains the smaller ones."""
    for one, other in pairwise(sorted(reads, key=lambda read: len(set(read.rows)))):
        if only_one := _only_in(one, other):
            yield (
                f"{one.name} and {other.name} saw different histories: only the first has {_listed(only_one)}, "
                f"and only the second has {_listed(_only_in(other, one))}"
            )


def _only_in(one: Read, other: Read) -> set[Hashable]:
    return set(one.rows).difference(other.rows)


def _listed(rows: Collection[Hashable]) -> str:
    return f"row{'s' * (len(rows) > 1)} {', '.join(sorted(map(str, rows)))}"
