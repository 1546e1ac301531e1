"""Steps: the calls that have made a session what it is, and what is lost where a new driver cannot repeat one. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

NAMED = 6
"""Most losses that the sentence names."""


@dataclass(frozen=True, slots=True)
class Step:
    """`subject`: what it makes, changes or `removes`, for people: "view recent". A later step with that subject takes its place.

    `repeatable`: whether a new driver may do it again. `view`: the name, if the subject is a temporary view.
    """

    subject: str
    repeatable: bool = True
    removes: bool = False
    view: str | None = None


def losses(outcomes: Iterable[tuple[int, Step, str | None]]) -> dict[str, str]:
    """What a session lacks, by the numbers of its steps. Each outcome is a number, a step, and why it failed if it did."""
    lost: dict[str, tuple[str, str]] = {}
    for number, step, why in outcomes:
        lost.pop(step.subject, None)
        if not step.removes and (why is not None or not step.repeatable):
            lost[step.subject] = str(number), f"{step.subject} ({_short(why)})" if why else step.subject
    return dict(lost.values())


def loss_sentence(lost: Sequence[str]) -> str:
    """What the first operation in a new driver fails with."""
    more = f" and {len(lost) - NAMED} more" if len(lost) > NAMED else ""
    return (
        f"The context has a new driver, in which this session goes on without {', '.join(lost[:NAMED])}{more}: make "
        "again what you still need, and repeat this call, which was not run."
    )


def _short(why: str) -> str:
    return why.partition("\n")[0].partition(" SQLSTATE")[0][:100].rstrip(".")
