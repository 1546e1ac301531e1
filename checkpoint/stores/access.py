"""How a cluster of HDFS is reached."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, get_args

Auth = Literal["simple", "kerberos", "token"]
WEB_PORT = 9870
"""Where a NameNode listens for WebHDFS when nothing says otherwise."""


@dataclass(frozen=True, slots=True)
class HdfsAccess:
    """How to reach a cluster. `timeout` is in seconds, for one answer.

    `namenodes` are URLs of WebHDFS in any order, standbys included, but no observers: they answer with what was true a moment
    ago. If `user` is None, it is that of this process.
    """

    namenodes: tuple[str, ...]
    user: str | None = None
    auth: Auth = "simple"
    token_file: Path | None = None
    timeout: float = 10.0

    @classmethod
    def of_plain(cls, plain: Mapping[str, Any]) -> HdfsAccess:
        """Reads JSON's types, as `plain` makes them. Raises ValueError."""
        values = dict(plain)
        if values.get("auth", "simple") not in get_args(Auth):
            raise ValueError(f"unknown auth {values['auth']!r}; expected one of {', '.join(get_args(Auth))}")
        token = values.get("token_file")
        return cls(
            **{
                **values,
                "namenodes": tuple(values["namenodes"]),
                "token_file": None if token is None else Path(token),
            }
        )

    def plain(self) -> dict[str, Any]:
        """The access in JSON's types."""
        return {
            "namenodes": list(self.namenodes),
            "user": self.user,
            "auth": self.auth,
            "token_file": None if self.token_file is None else str(self.token_file),
            "timeout": self.timeout,
        }
