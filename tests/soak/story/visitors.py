"""Sends requests to nginx, and keeps the client's own record of them. The logs are never read here."""

from __future__ import annotations

import threading
from base64 import b64encode
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from random import Random
from typing import NamedTuple
from urllib.parse import urlencode

from tests.sources.nginx import Nginx

SITE = "compressed"
"""Its log is rotated as in Debian's package of nginx."""
PATHS = [f"/{SITE}/{page}" for page in ("", "cart", "products", "caf%C3%A9", "it's", "help")]
PROBE = f"/{SITE}/status"
"""Each burst has one request for this path, without a user. No statement changes the number of these rows."""
AGENTS = ("Mozilla/5.0 (X11; Linux x86_64)", 'a "quoted" \\ agent', "Büro/1.0 日本", None)
BURST, PAUSE = 60, 15.0
"""This many requests are sent at a time, with this many seconds in between. Each burst adds a file to each of its days."""
DAYS, RETAINED_DAYS, LATE_DAYS = 3, 14, 30
"""Most requests report an order of the last `DAYS` days. A few are `LATE_DAYS` older, so their rows expire at once."""
EARLIER_AGES, EARLIER_REQUESTS, EARLIER_AGENT_BYTES = range(DAYS, RETAINED_DAYS - 2), 800, 400
"""The earlier days, and the requests of each. Their random user agents make the table larger than the accelerator's disk."""


class Visit(NamedTuple):
    n: int
    visitor: str | None
    path: str
    agent: str | None
    day: date
    amount: int
    campaign: str | None
    time: datetime | None = None
    """The time in the log, once nginx has responded."""


class Visitors:
    """`visits` holds the requests that nginx has logged. New requests have one of the `campaigns`."""

    def __init__(self, server: Nginx, random: Random) -> None:
        self.server, self._random = server, random
        self.today = datetime.now(UTC).date()
        self.visits: list[Visit] = []
        self.campaigns: list[str | None] = [None]
        self._first_user, self._sending = 0, threading.Lock()

    def browse(self, stopped: Callable[[float], bool]) -> None:
        """Sends requests until `stopped` returns true."""
        while not stopped(PAUSE):
            self.burst()

    def fill_earlier_days(self) -> None:
        for age in EARLIER_AGES:
            for _ in range(EARLIER_REQUESTS):
                agent = self._random.randbytes(EARLIER_AGENT_BYTES).hex()
                self._send(self._visit()._replace(day=self.today - timedelta(age), agent=agent))

    def burst(self) -> int:
        """Returns the number of the last request, which is a probe."""
        with self._sending:
            for _ in range(BURST - 1):
                self._send(self._visit())
            self._send(Visit(len(self.visits), None, PROBE, None, self.today, 0, None))
            return self.visits[-1].n

    def close_account(self) -> str:
        """Returns a user who has recent and expired requests, and who sends no further one."""
        with self._sending:
            user, self._first_user = f"user{self._first_user}", self._first_user + 1
            for age in (0, LATE_DAYS):
                self._send(self._visit()._replace(visitor=user, day=self.today - timedelta(age)))
        return user

    def _visit(self) -> Visit:
        random = self._random
        day = self.today - timedelta(random.randrange(DAYS) + LATE_DAYS * (random.random() < 0.05))
        user, path = f"user{self._first_user + random.randrange(20)}", random.choice(PATHS)
        agent, campaign = random.choice(AGENTS), random.choice(self.campaigns)
        return Visit(len(self.visits), user, path, agent, day, random.randrange(1000), campaign)

    def _send(self, visit: Visit) -> None:
        query = {"n": visit.n, "day": visit.day, "amount": visit.amount}
        query |= {"campaign": visit.campaign} if visit.campaign else {}
        headers = {"User-Agent": visit.agent.encode()} if visit.agent else {}
        if visit.visitor:
            headers["Authorization"] = b"Basic " + b64encode(f"{visit.visitor}:password".encode())
        self.visits.append(visit._replace(time=self.server.get(f"{visit.path}?{urlencode(query)}", headers)))
