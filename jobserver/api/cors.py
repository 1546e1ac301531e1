"""What web pages of other origins may do: read without a login, and change nothing. Pure.

A browser sends requests for any open page, with the login of its user and from inside their network. Its headers say which
page asks: `Origin` with all but plain reads, and `Sec-Fetch-Site` if the server's address is https or this machine. Pages
cannot forge these headers, and programs do not send them. Pages of the server itself and of `access.origins` may do everything.

Existing clients know that a preflight allows GET, POST, HEAD and OPTIONS: a page that wants to delete uses `_method`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Protocol

from jobserver.api import passes
from jobserver.api.envelopes import Answer, error_answer, text_answer
from jobserver.api.requests.rejections import Rejected, foreign_page
from jobserver.model.origins import origin_of

READS = ("GET", "HEAD", "OPTIONS")
_METHODS = ("GET", "POST", "HEAD", "OPTIONS")


class Request(Protocol):
    """The parts of a request that say who sent it."""

    @property
    def method(self) -> str:
        """As sent."""

    @property
    def scheme(self) -> str:
        """`http` or `https`."""

    @property
    def headers(self) -> Mapping[str, str]:
        """Their names may be in any case."""


def check_change(asked: Request, method: str, trusted: Collection[str]) -> None:
    """Raises Rejected when a foreign page wants to change something. `method`: the one that counts, after `_method`."""
    if method not in READS and _by_foreign_page(asked, trusted):
        raise foreign_page(asked.headers.get("Origin"))


def check_read(asked: Request, trusted: Collection[str]) -> None:
    """Raises Rejected when a foreign page sends any request. For routes that such pages may not even read."""
    if "Origin" in asked.headers and _by_foreign_page(asked, trusted):
        raise Rejected(
            403,
            "Cross-origin requests to this endpoint are not allowed unless the "
            "origin is listed in the access.origins setting",
        )


def _by_foreign_page(asked: Request, trusted: Collection[str]) -> bool:
    """Whether the request comes from a page that is neither the server's own nor of a trusted origin."""
    site = asked.headers.get("Sec-Fetch-Site", "none")
    if site == "same-origin":  # true also where a proxy has changed `Host`
        return False
    origin = asked.headers.get("Origin")
    if origin is None:
        return site != "none" or _by_link(asked)
    named = origin_of(origin)
    if named is None:
        return True
    own = site == "none" and named == origin_of(f"{asked.scheme}://{asked.headers.get('Host', '')}")
    return not own and named not in trusted


def _by_link(asked: Request) -> bool:
    """Whether a browser follows a link or loads an image. To a plain http address it does not say for which page."""
    return asked.method in READS and asked.headers.get("User-Agent", "").startswith("Mozilla/")


def preflight(asked: Request, override: str | None, trusted: Collection[str]) -> Answer | None:
    """The answer to a preflight request, or None when this is not one. `override`: the `_method` of its query."""
    wanted = asked.headers.get("Access-Control-Request-Method")
    if asked.method != "OPTIONS" or wanted is None or "Origin" not in asked.headers:
        return None
    if wanted not in _METHODS:
        return text_answer(f"CORS: invalid method '{wanted[:50]}'", 400)
    names = asked.headers.get("Access-Control-Request-Headers", "")
    # a preflight only names the header of a pass; the request that follows is refused unless its pass holds
    with_pass = passes.HEADER.lower() in names.lower().replace(" ", "").split(",")
    foreign = _by_foreign_page(asked, trusted) and not with_pass
    if foreign and (override or wanted).upper() not in READS:
        return error_answer(foreign_page(asked.headers["Origin"]))
    methods = READS if foreign and override is None else _METHODS  # by `_method` a POST can be a read
    allowed = {"Access-Control-Allow-Methods": ", ".join(methods), "Access-Control-Max-Age": "1800"}
    if names and _speakable(names):
        allowed["Access-Control-Allow-Headers"] = names
    return Answer(200, b"", headers=allowed)


def shared(asked: Request, trusted: Collection[str]) -> dict[str, str]:
    """Headers that let the page read the answer; a foreign page only if the browser has sent no login."""
    origin = asked.headers.get("Origin")
    if origin is None or not _speakable(origin):
        return {}
    found = {"Access-Control-Allow-Origin": origin, "Vary": "Origin"}
    return (
        found if _by_foreign_page(asked, trusted) else {**found, "Access-Control-Allow-Credentials": "true"}
    )


def _speakable(value: str) -> bool:
    """Whether a header of the request may be repeated in the answer: raw bytes of a broken client may not."""
    return value.isascii() and value.isprintable()
