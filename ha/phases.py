"""The states of the ownership machine (`ownership.py`), and the form of its decisions. Values only."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from ha.actions import Action
from ha.coordination import OwnerNode


class Phase(StrEnum):
    """What this server is doing about the context."""

    WATCHING = "watching"  # another server owns the context, or nobody is to own it yet
    WAITING = "waiting"  # nobody owns it; standbys with a better rank may go first
    # this server did not see the owner node disappear: it asks whether the recorded owner is alive
    ASKING = "asking"
    ELECTING = "electing"
    GRANTING = "granting"
    ADOPTING = "adopting"
    BASING = "basing"
    STARTING = "starting"
    PLANNING = "planning"
    OWNING = "owning"  # the gate is open
    QUIESCING = "quiescing"  # owning; a planned move: jobs end, everything is sealed
    HANDING = "handing"  # owning; the next owner was asked to take over
    RECLAIMING = "reclaiming"  # owning; the owner node was lost with its session and must be made again
    DOZING = "dozing"  # the gate is closed, and SQL is being told that the context has no driver
    SLEEPING = "sleeping"  # this server owns the context, which has no driver until it is needed
    ENDED = "ended"  # the context is in a final state


TAKING_OVER = (Phase.GRANTING, Phase.ADOPTING, Phase.BASING, Phase.STARTING, Phase.PLANNING)
MOVING = (Phase.QUIESCING, Phase.HANDING)
HOLDING = (*TAKING_OVER, Phase.OWNING, *MOVING, Phase.RECLAIMING, Phase.DOZING, Phase.SLEEPING)


@dataclass(frozen=True, slots=True)
class Ownership:
    """The machine's state.

    * `epoch`: our epoch, if it is above 0 and the phase is later than GRANTING.
    * `adopt`: the next takeover may adopt the living driver, or let the context sleep on. While HANDING: the next owner may.
    * `dead`: the owner node of a dead owner, or of one that hands the context over; the election replaces it.
    * `tired`: this server gave the context back, and has not opened its gate since. So it does not hurry when its own node
      disappears.
    * `handed`: a living owner hands the context over. It keeps the context if that fails.
    * `asleep`: this server owns the context without a driver: while SLEEPING, and in a HANDING or RECLAIMING that began there.
    """

    phase: Phase = Phase.WATCHING
    epoch: int = 0
    adopt: bool = True
    adopt_tries: int = 0
    start_tries: int = 0
    dead: OwnerNode | None = None
    tired: bool = False
    handed: bool = False
    asleep: bool = False

    @property
    def settled(self) -> Ownership:
        """The state of an owner that goes on as before a move, or before its node was lost."""
        return Ownership(Phase.SLEEPING if self.asleep else Phase.OWNING, self.epoch, asleep=self.asleep)


@dataclass(frozen=True, slots=True)
class Decision:
    """The answer to an event: the next state, the actions in order, and why, in one sentence."""

    state: Ownership
    actions: tuple[Action, ...]
    because: str
