"""The form in which a route and its replies are described."""

from __future__ import annotations

from dataclasses import dataclass, field

from jobserver.api.envelopes import JSON
from jobserver.api.openapi.schemas import Schema, ref
from jobserver.api.requests.parameters import Parameter


@dataclass(frozen=True, slots=True)
class Reply:
    """One answer. `content` is None when it has no body. `others`: types that `Accept` can ask for instead of `type`."""

    status: int
    meaning: str
    content: Schema | None = None
    type: str = JSON
    headers: tuple[str, ...] = ()
    others: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Operation:
    """One route. `refusals`: statuses of its errors, beside those that all routes have. `any_query`: it takes any parameter."""

    tag: str
    summary: str
    replies: tuple[Reply, ...]
    refusals: tuple[int, ...] = ()
    parameters: tuple[Parameter, ...] = ()
    headers: tuple[str, ...] = ()
    body: dict[str, Schema] = field(default_factory=dict)
    any_query: bool = False
    error: Schema = field(default_factory=lambda: ref("Error"))
    """The body of its refusals."""
    in_path: dict[str, str] = field(default_factory=dict)
    """What the names in its path mean, where that is not the usual."""
