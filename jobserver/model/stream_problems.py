"""What the stream of a streaming table could not store as it was delivered, and what it has yet to read. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Literal

MAX_NOTICES = 5
"""How many of the latest notices of each kind are kept. The counts include all of them."""
MAX_TEXT = 600
COUNTS = {
    "lost": "Reports of lost input",
    "ambiguous": "Reports of ambiguous input",
    "malformed": "Malformed records",
    "rescued": "Records with rescued fields",
}
"""The label of each count in `Problems`."""

RecordKind = Literal["malformed", "rescued"]
NoticeKind = Literal["lost", "ambiguous"]
"""Input is `lost` if it is known to be missing from the table, and `ambiguous` if it may be missing, split or stored twice."""


@dataclass(frozen=True, slots=True)
class Problems:
    """The counts and `notices` are stored with the table until they are cleared. The texts may quote paths.

    * `malformed_in` and `rescued_in` are the latest files with such a record.
    * `unread_bytes` and `warning` describe the running stream, and are not stored. A warning ends with its cause.
    """

    malformed: int = 0
    malformed_in: str | None = None
    rescued: int = 0
    rescued_in: str | None = None
    lost: int = 0
    ambiguous: int = 0
    notices: tuple[str, ...] = ()
    unread_bytes: int | None = None
    warning: str | None = None

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Problems:
        """The inverse of `plain`. Ignores other keys."""
        known = {one.name: plain[one.name] for one in fields(cls) if one.name in plain}
        return cls(**{**known, "notices": tuple(known.get("notices", ()))})

    def plain(self) -> dict[str, Any]:
        """The fields that are not at their defaults, as JSON values."""
        values = asdict(self) | {"notices": list(self.notices)}
        return {one.name: values[one.name] for one in fields(self) if getattr(self, one.name) != one.default}

    @property
    def counts(self) -> dict[str, int]:
        return {kind: getattr(self, kind) for kind in COUNTS}

    def with_records(self, kind: RecordKind, count: int, path: str | None) -> Problems:
        """Adds `count` records, one of which is in the file `path`."""
        changes: dict[str, Any] = {kind: self.counts[kind] + count, f"{kind}_in": path}
        return replace(self, **changes) if count else self

    def with_notice(self, kind: NoticeKind, message: str) -> Problems:
        """Adds a notice, unless an equal one is listed: a batch that is repeated after a failover reports it again."""
        if len(message) > MAX_TEXT:
            message = f"{message[: MAX_TEXT // 2]} ... {message[-MAX_TEXT // 2 :]}"
        if (notice := f"{kind}: {message}") in self.notices:
            return self
        dropped = [one for one in self.notices if one.startswith(kind)][: 1 - MAX_NOTICES]
        kept = (one for one in self.notices if one not in dropped)
        changes: dict[str, Any] = {kind: self.counts[kind] + 1, "notices": (*kept, notice)}
        return replace(self, **changes)

    def masked(self, mask: Callable[[str], str]) -> Problems:
        texts: dict[str, Any] = {key: mask(one) for key, one in self.plain().items() if isinstance(one, str)}
        return replace(self, **texts, notices=tuple(map(mask, self.notices)))

    def shown(self) -> dict[str, Any]:
        """The columns of SHOW STREAMING TABLES."""
        return {
            **self.counts,
            "unread_bytes": self.unread_bytes,
            "problems": "\n".join(self.messages()) or None,
        }

    def messages(self) -> list[str]:
        """Describes everything except the unread bytes, which are normal for a busy stream."""
        files = {"malformed": self.malformed_in, "rescued": self.rescued_in}
        totals = [
            f"{COUNTS[kind]}: {count:,}" + (f", most recently in {files[kind]}." if files.get(kind) else ".")
            for kind, count in self.counts.items()
            if count
        ]
        return [*filter(None, [self.warning]), *totals, *self.notices]
