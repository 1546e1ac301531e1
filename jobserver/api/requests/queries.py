"""Reads the query of an address, so that nothing in it is lost: text that is no UTF-8, or a parameter that stands there twice."""

from __future__ import annotations

from collections.abc import Collection
from urllib.parse import unquote

from multidict import MultiMapping

from jobserver.api.requests.misspellings import check_spelling
from jobserver.api.requests.names import OF_CONTEXTS
from jobserver.model.errors import BadRequest

METHOD = "_method"
"""A parameter that all routes know: the method, for clients that can only send GET and POST."""


def plain_query(
    values: MultiMapping[str], sent: str, known: Collection[str], *, any_name: bool, reads: bool
) -> dict[str, str]:
    """The parameters by their names. Lists that are given several times are joined by commas. Raises BadRequest.

    `values`: as aiohttp decodes them; `sent`: the query as sent. `known`: the parameters of the route; with `any_name` it knows
    all others, too. Of two values the first counts where a request only `reads`, as existing clients know it.
    """
    _check_encoding(sent)
    query: dict[str, str] = {}
    for name, value in values.items():
        before = query.setdefault(name, value)
        if before == value:
            continue
        if name in OF_CONTEXTS:
            query[name] = f"{before},{value}"
        elif not reads and (any_name or name in known):
            raise BadRequest(
                f"the query parameter {name[:100]} is specified twice, as '{before[:100]}' and '{value[:100]}'"
            )
    if not any_name:
        check_spelling("parameter", query, known)
    return query


def _check_encoding(sent: str) -> None:
    if "%" not in sent and sent.isascii():
        return
    try:
        unquote(sent, errors="strict").encode()
    except UnicodeError as error:
        raise BadRequest("the query string is not percent-encoded UTF-8") from error
