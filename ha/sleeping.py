"""The rules of the ownership machine (`ownership.py`) by which a context falls asleep and wakes. Pure.

A context sleeps when SQL has it RUNNING without a driver. Two orders make that safe:

* The driver is taken off the record by a fenced write, and only then ended. So an owner that was superseded does not end a driver
  which the next owner has adopted.
* An epoch in which that write was tried never serves a job again, as the write may still arrive. Waking begins with a grant.
"""

from __future__ import annotations

from ha.actions import CloseGate, EndDriver, FallAsleep, Grant, Sleep
from ha.events import Event, FellAsleep, Granted, Idle, Needed
from ha.phases import Decision, Ownership, Phase


def doze(state: Ownership, event: Idle) -> Decision:
    """From here on there is no way back to the driver: a job that comes now gets the next one."""
    why = f"idle for {event.seconds:g} s and the checkpoint is complete; unregistering the driver"
    return Decision(Ownership(Phase.DOZING, state.epoch), (CloseGate(), FallAsleep()), why)


def start_asleep(state: Ownership, event: Event) -> Decision:
    """A new context whose settings ask for it."""
    why = "the checkpoint is ready; the context is configured to start asleep"
    return Decision(Ownership(Phase.DOZING, state.epoch), (FallAsleep(),), why)


def fell_asleep(state: Ownership, event: FellAsleep) -> Decision:
    """No later owner can find the driver any more."""
    if event.jobs:
        return Decision(
            _waking(state),
            (EndDriver(), Grant()),
            "a job arrived while the context was going to sleep; waking it",
        )
    return Decision(
        _sleeping(state.epoch), (EndDriver(), Sleep()), "no driver is registered; the context is asleep"
    )


def sleep_on(state: Ownership, event: Granted) -> Decision:
    """The takeover of a context that sleeps ends with its grant."""
    return Decision(
        _sleeping(event.epoch), (Sleep(),), f"acquired epoch {event.epoch}; the context stays asleep"
    )


def wake(state: Ownership, event: Needed) -> Decision:
    """As after the loss of a driver, ZooKeeper is not needed."""
    if not state.asleep:
        return Decision(state, (), "the context is already awake")
    return Decision(_waking(state), (Grant(),), f"{event.why}; waking the context with a new epoch")


def _sleeping(epoch: int) -> Ownership:
    return Ownership(Phase.SLEEPING, epoch, asleep=True)


def _waking(state: Ownership) -> Ownership:
    return Ownership(Phase.GRANTING, state.epoch, adopt=False)
