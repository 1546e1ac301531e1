"""Which contexts of this server sleep and which are awake: for the other servers, and for its metrics."""

from __future__ import annotations

from collections.abc import Callable

from ha.phases import HOLDING, Ownership, Phase


class Sleepers:
    """One per server. `wakings` since its start took `waking_seconds` together. Belongs to the event loop."""

    def __init__(self) -> None:
        self.asleep: set[str] = set()
        self._awake: set[str] = set()
        self._told: tuple[str, ...] | None = None
        self.wakings = 0
        self.waking_seconds = 0.0
        self.announce: Callable[[tuple[str, ...] | None], None] = lambda awake: None
        """Is given `ServerInfo.awake` whenever that changes."""

    def follow(self, context_id: str, state: Ownership) -> None:
        """Notes the new state of a context."""
        (self.asleep.add if state.asleep else self.asleep.discard)(context_id)
        if state.asleep or state.phase not in HOLDING:
            self._awake.discard(context_id)
        elif state.phase is not Phase.GRANTING:  # only the grant tells whether a context sleeps
            self._awake.add(context_id)
        awake = tuple(sorted(self._awake)) if self.asleep else None
        if awake != self._told:
            self._told = awake
            self.announce(awake)

    def woke(self, seconds: float) -> None:
        """The gate of a context that slept has opened after so many seconds."""
        self.wakings += 1
        self.waking_seconds += seconds
