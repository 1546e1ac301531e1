"""Forms in the place of a body: what `requests.post(url, data={…})`, `$.post` and `curl -F` send. Pure.

curl says of everything that it is a form, so the text decides, too.
"""

from __future__ import annotations

import json
import re
from urllib.parse import parse_qsl

FORM = "application/x-www-form-urlencoded"
WITH_FILES = "multipart/form-data"
SEND_THE_FILE = (
    "multipart form uploads are not supported; send the file as the request "
    "body, for example with `curl --data-binary @FILE`"
)

_LETTER = r"[\w.~*!'()+-]|%[0-9A-Fa-f]{2}"
_PAIR = rf"(?:{_LETTER}|[\[\]])+=(?!\+)(?:{_LETTER}|[/:])*"  # who types +10:00 means no blank
_ENCODED = re.compile(f"{_PAIR}(?:&{_PAIR})*", re.ASCII)
_INNER = re.compile(r"\[([\w-]+)\]")
_PLAIN = re.compile(r"[\w.-]+", re.ASCII)


def media_type(header: str | None) -> str:
    """The type in a Content-Type header, without its parameters; empty where there is none."""
    return (header or "").partition(";")[0].strip().lower()


def as_hocon(form: str) -> str | None:
    """The same in HOCON, or None if the text is no form. A name that comes several times has a list.

    Pages write `a[]` for a list and `a[b]` for what is in `a`. Raises UnicodeDecodeError if it is not percent-encoded UTF-8.
    """
    if not _ENCODED.fullmatch(form):
        return None
    found: dict[str, list[str]] = {}
    for name, value in parse_qsl(form, keep_blank_values=True, errors="strict"):
        found.setdefault(name, []).append(_written(value))
    return "\n".join(_setting(name, values) for name, values in found.items())


def _setting(name: str, values: list[str]) -> str:
    path = _written(_INNER.sub(r".\1", name.removesuffix("[]")))
    single = len(values) == 1 and not name.endswith("[]")
    return f"{path} = {values[0] if single else '[' + ', '.join(values) + ']'}"


def _written(text: str) -> str:
    return text if _PLAIN.fullmatch(text) else json.dumps(text)
