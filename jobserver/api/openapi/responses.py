"""The `Response` class, which describes a successful response of a route, and the instances that several routes share."""

from __future__ import annotations

from dataclasses import dataclass

from jobserver.api.envelopes import JSON
from jobserver.api.openapi.schemas import Schema, ref
from jobserver.model import ResultFormat


@dataclass(frozen=True, slots=True)
class Response:
    """One response. `content` is None if it has no body. `others` lists further media types that `Accept` can select."""

    status: int
    description: str
    content: Schema | None = None
    type: str = JSON
    headers: tuple[str, ...] = ()
    others: tuple[str, ...] = ()


COLUMNAR = tuple(form.media_type for form in ResultFormat if form is not ResultFormat.JSON)
NOT_MODIFIED = Response(304, "The client's cached response is still valid.", headers=("ETag",))
DELETED = Response(200, "The resource was deleted.", ref("Success"))
