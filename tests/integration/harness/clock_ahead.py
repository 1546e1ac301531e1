"""A server whose machine's clock is five minutes ahead of all others. Time that only counts on is untouched."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping
from datetime import datetime, timedelta, tzinfo

from jobserver.settings import Settings
from tests.integration.harness import forked_servers

AHEAD = timedelta(minutes=5)


class Ahead(datetime):
    """Its `now` is that clock."""

    @classmethod
    def now(cls, tz: tzinfo | None = None) -> datetime:  # type: ignore[override]
        return datetime.now(tz) + AHEAD


def serve(settings: Settings, environment: Mapping[str, str]) -> None:
    """The server's process. Its modules were imported before, with the true clock."""
    plain = time.time
    time.time = lambda: plain() + AHEAD.total_seconds()
    for name, module in list(sys.modules.items()):
        if name.startswith("jobserver.") and getattr(module, "datetime", None) is datetime:
            module.datetime = Ahead  # type: ignore[attr-defined]
    forked_servers.serve(settings, environment)
