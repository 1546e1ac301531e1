"""The ownership state machine, which decides what this server does with one context.

It takes an event and returns the next state, the actions to execute and a one-sentence reason. It uses no clock, I/O or
randomness. The context controller (`jobserver/owner/controller.py`) executes the actions in order and reports their outcomes as
new events. `TABLE` maps a phase and an event type to a rule. An event without a rule is ignored.

The steps of a takeover:
1. Win the election, and obtain an epoch from the database (the grant).
2. Adopt the running driver. If there is none, write the epoch's marker, and start a driver from the newest intact manifest.
3. Recover the unfinished jobs, and allow jobs to start ("open the gate").

If an epoch was sent to a driver that did not confirm it, the server obtains a new epoch before it tries another driver. The rules
for sleeping contexts are in `sleeping.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from ha import sleeping
from ha.actions import (
    Action,
    Adopt,
    AskIncumbent,
    CloseGate,
    Elect,
    EndContext,
    EndDriver,
    Grant,
    HandOver,
    MakeBase,
    OpenGate,
    PlanJobs,
    Quiesce,
    Release,
    Resume,
    StartDriver,
    StepDown,
    Wait,
)
from ha.events import (
    Adopted,
    AdoptFailed,
    BaseReady,
    ContextEnded,
    CoordinationSilent,
    DriverLost,
    DriverReady,
    ElectionLost,
    ElectionWon,
    Event,
    FellAsleep,
    Granted,
    GrantRefused,
    Idle,
    IncumbentAnswered,
    IncumbentSilent,
    JobsPlanned,
    MoveAsked,
    MoveFailed,
    Needed,
    OwnerDead,
    OwnerSeen,
    OwnerVanished,
    Quiet,
    Reconfigure,
    Rewound,
    StartFailed,
    Superseded,
    TakeOverAsked,
    WaitOver,
    Wanted,
    WorkFailed,
)
from ha.phases import HOLDING, MOVING, TAKING_OVER, Decision, Ownership, Phase

START_TRIES = 3
"""The server releases the context after this many drivers have failed to start in one takeover."""
ADOPT_TRIES = 2
"""The number of attempts to adopt a running driver before it is replaced."""
BACK_OFF = 2.0
"""Seconds before a server tries again to claim a context that it has released, or whose election was inconclusive."""


def step(state: Ownership, event: Event) -> Decision:
    """Apply the rule for an event. The event is ignored if the current phase has no matching rule."""
    rule = TABLE.get((state.phase, type(event)))
    if rule is None:
        return Decision(state, (), f"ignoring {type(event).__name__} in phase {state.phase}")
    return rule(state, event)


# Rules


def _vanished(state: Ownership, event: OwnerVanished) -> Decision:
    if not event.witnessed:
        asking = replace(state, phase=Phase.ASKING, dead=None, handed=False)
        return Decision(
            asking,
            (AskIncumbent(),),
            "there is no owner node and no deletion was observed; checking the recorded owner",
        )
    waiting = replace(state, phase=Phase.WAITING, dead=None, handed=False)
    delay = max(event.delay, BACK_OFF) if state.tired else event.delay
    return Decision(
        waiting, (Wait(delay),), f"the owner node was deleted; starting an election in {delay:g} s"
    )


def _dead(state: Ownership, event: OwnerDead) -> Decision:
    """Schedule an election after the owner's crash. A repeated report of the crash does not restart the delay."""
    if state.phase is Phase.WAITING and state.dead == event.node:
        return Decision(
            state, (), f"{event.node.server} was confirmed dead again; still waiting for the election"
        )
    waiting = replace(state, phase=Phase.WAITING, dead=event.node, handed=False)
    return Decision(
        waiting,
        (Wait(event.delay),),
        f"{event.node.server} is confirmed dead; starting an election in {event.delay:g} s",
    )


def _elect(state: Ownership, event: Event) -> Decision:
    electing = replace(state, phase=Phase.ELECTING)
    return Decision(electing, (Elect(state.dead),), "the context has no owner; starting an election")


def _wanted(state: Ownership, event: Event) -> Decision:
    if state.phase is Phase.WAITING and state.tired:
        return Decision(state, (), "the last takeover failed; the election starts after the backoff")
    return _elect(state, event)


def _owner_seen(state: Ownership, event: OwnerSeen) -> Decision:
    return Decision(Ownership(tired=state.tired), (), f"{event.server} owns the context")


def _incumbent_lives(state: Ownership, event: Event) -> Decision:
    return Decision(Ownership(), (), "the recorded owner is alive and keeps the context")


def _ask_later(state: Ownership, event: WorkFailed) -> Decision:
    return Decision(
        state, (Wait(BACK_OFF),), f"could not check the recorded owner ({event.why}); retrying later"
    )


def _ask_again(state: Ownership, event: Event) -> Decision:
    return Decision(state, (AskIncumbent(),), "checking again whether the recorded owner is alive")


def _won(state: Ownership, event: Event) -> Decision:
    granting = Ownership(Phase.GRANTING, adopt=state.adopt)
    return Decision(granting, (Grant(),), "won the election; requesting the next epoch from the database")


def _lost(state: Ownership, event: Event) -> Decision:
    return Decision(Ownership(tired=state.tired), (), "lost the election to another server")


def _no_election(state: Ownership, event: CoordinationSilent | WorkFailed) -> Decision:
    if state.handed:
        return Decision(
            Ownership(), (), f"the election failed ({event.why}); the current owner keeps the context"
        )
    waiting = replace(state, phase=Phase.WAITING)
    return Decision(
        waiting, (Wait(BACK_OFF),), f"the election failed ({event.why}); retrying in {BACK_OFF:g} s"
    )


def _granted(state: Ownership, event: Granted) -> Decision:
    if event.asleep and state.adopt:
        return sleeping.sleep_on(state, event)
    owned = replace(state, epoch=event.epoch)
    if event.driver and state.adopt and state.adopt_tries < ADOPT_TRIES:
        adopting = replace(owned, phase=Phase.ADOPTING, adopt_tries=state.adopt_tries + 1)
        return Decision(
            adopting, (Adopt(),), f"acquired epoch {event.epoch}; trying to adopt the recorded driver"
        )
    basing = replace(owned, phase=Phase.BASING)
    return Decision(
        basing,
        (MakeBase(),),
        f"acquired epoch {event.epoch} with no driver to adopt; preparing the checkpoint",
    )


def _refused(state: Ownership, event: Event) -> Decision:
    return Decision(
        Ownership(),
        (StepDown(), Release()),
        "another server acquired a newer epoch; releasing the owner node",
    )


def _adopted(state: Ownership, event: Event) -> Decision:
    return Decision(
        replace(state, phase=Phase.PLANNING), (PlanJobs(),), "adopted the driver; recovering its jobs"
    )


def _not_adopted(state: Ownership, event: AdoptFailed) -> Decision:
    if event.spent:
        granting = replace(state, phase=Phase.GRANTING)
        return Decision(
            granting,
            (Grant(),),
            f"the driver did not confirm the adoption ({event.why}); requesting a new epoch",
        )
    basing = replace(state, phase=Phase.BASING, adopt=False)
    return Decision(basing, (MakeBase(),), f"no driver to adopt ({event.why}); preparing the checkpoint")


def _based(state: Ownership, event: BaseReady) -> Decision:
    if event.asleep:
        return sleeping.start_asleep(state, event)
    return Decision(
        replace(state, phase=Phase.STARTING), (StartDriver(),), "the checkpoint is ready; activating a driver"
    )


def _ready(state: Ownership, event: Event) -> Decision:
    return Decision(
        replace(state, phase=Phase.PLANNING), (PlanJobs(),), "the driver confirmed the epoch; recovering jobs"
    )


def _not_started(state: Ownership, event: StartFailed) -> Decision:
    tries = state.start_tries + 1
    if event.hopeless:
        return Decision(
            Ownership(), (EndContext(event.why), StepDown(), Release()), f"cannot start a driver: {event.why}"
        )
    if tries >= START_TRIES:
        return _give_back(state, f"{tries} drivers failed to start ({event.why})")
    again = replace(state, start_tries=tries, adopt=False)
    if event.spent:
        return Decision(
            replace(again, phase=Phase.GRANTING),
            (Grant(),),
            f"driver activation failed ({event.why}); requesting a new epoch",
        )
    return Decision(
        replace(again, phase=Phase.STARTING),
        (StartDriver(),),
        f"driver activation failed ({event.why}); trying another driver",
    )


def _give_back(state: Ownership, why: str) -> Decision:
    waiting = Ownership(Phase.WAITING, tired=True)
    return Decision(waiting, (StepDown(), Release(), Wait(BACK_OFF)), f"{why}; releasing the context")


def _failed(state: Ownership, event: WorkFailed) -> Decision:
    return _give_back(state, event.why)


def _planned(state: Ownership, event: Event) -> Decision:
    return Decision(
        Ownership(Phase.OWNING, state.epoch), (OpenGate(),), "job recovery is complete; jobs can start"
    )


def _driver_lost(state: Ownership, event: DriverLost) -> Decision:
    granting = Ownership(Phase.GRANTING, state.epoch, adopt=False, start_tries=state.start_tries)
    return Decision(
        granting,
        (CloseGate(), Grant()),
        f"lost the driver ({event.why}); requesting a new epoch for a new driver",
    )


def _driver_lost_in_plan(state: Ownership, event: DriverLost) -> Decision:
    if state.start_tries + 1 >= START_TRIES:
        return _give_back(state, f"drivers keep failing during job recovery ({event.why})")
    return _driver_lost(replace(state, start_tries=state.start_tries + 1), event)


def _superseded(state: Ownership, event: Superseded) -> Decision:
    return Decision(Ownership(), (StepDown(), Release()), f"superseded ({event.why}); stepping down")


def _rewound(state: Ownership, event: Rewound) -> Decision:
    return Decision(
        Ownership(Phase.GRANTING, state.epoch),
        (CloseGate(), Grant()),
        f"the database has lost its last transactions ({event.why}); requesting a new epoch to reconcile it",
    )


def _displaced(state: Ownership, event: OwnerSeen) -> Decision:
    return Decision(Ownership(), (StepDown(),), f"{event.server} holds the owner node; stepping down")


def _asked_to_take_over(state: Ownership, event: TakeOverAsked) -> Decision:
    electing = Ownership(Phase.ELECTING, adopt=event.adopt, dead=event.node, handed=True)
    how = "without restoring it" if event.adopt else "to be restored from its checkpoint"
    return Decision(electing, (Elect(event.node),), f"{event.node.server} is handing over the context {how}")


def _move(state: Ownership, event: MoveAsked) -> Decision:
    if state.asleep:
        handing = replace(state, phase=Phase.HANDING, adopt=True)
        why = (
            f"switchover to {event.to} requested; the context will "
            f"{'stay asleep' if event.keep_driver else 'wake up'} there"
        )
        return Decision(handing, (HandOver(event.to, adopt=event.keep_driver),), why)
    if event.keep_driver:
        handing = replace(state, phase=Phase.HANDING, adopt=True)
        return Decision(
            handing,
            (HandOver(event.to, adopt=True),),
            f"switchover to {event.to} requested; that server will adopt the driver",
        )
    quiescing = replace(state, phase=Phase.QUIESCING, adopt=False)
    why = (
        f"switchover to {event.to} requested; waiting up to {event.grace:g} "
        "s for running jobs, then writing a checkpoint"
    )
    return Decision(quiescing, (Quiesce(event.to, event.grace),), why)


def _quiet(state: Ownership, event: Quiet) -> Decision:
    handing = replace(state, phase=Phase.HANDING)
    return Decision(
        handing,
        (HandOver(event.to, adopt=False),),
        f"no jobs are running and the checkpoint is complete; handing over to {event.to}",
    )


def _reconfigure(state: Ownership, event: Reconfigure) -> Decision:
    granting = Ownership(Phase.GRANTING, state.epoch, adopt=event.adopt)
    return Decision(granting, (CloseGate(), Grant()), "requesting a new epoch for the new settings")


def _not_moved(state: Ownership, event: MoveFailed | WorkFailed) -> Decision:
    return Decision(
        state.settled, (Resume(),), f"the switchover failed ({event.why}); resuming on this server"
    )


def _handed_over(state: Ownership, event: OwnerSeen) -> Decision:
    actions: tuple[Action, ...] = (StepDown(),) if state.adopt else (EndDriver(), StepDown())
    return Decision(Ownership(), actions, f"{event.server} has taken over the context; stepping down")


def _move_interrupted(state: Ownership, event: Event) -> Decision:
    reclaiming = Ownership(Phase.RECLAIMING, state.epoch, asleep=state.asleep)
    return Decision(
        reclaiming,
        (Resume(), Elect(None)),
        "the owner node was lost during a switchover; canceling the switchover and recreating the node",
    )


def _reclaim(state: Ownership, event: Event) -> Decision:
    reclaiming = replace(state, phase=Phase.RECLAIMING)
    return Decision(
        reclaiming,
        (Elect(None),),
        "the owner node was lost with the ZooKeeper session; recreating it with the same epoch",
    )


def _reclaimed(state: Ownership, event: Event) -> Decision:
    return Decision(state.settled, (), "recreated the owner node; ownership is unchanged")


def _reclaim_later(state: Ownership, event: CoordinationSilent | WorkFailed) -> Decision:
    return Decision(
        state,
        (Wait(BACK_OFF),),
        f"could not recreate the owner node ({event.why}); continuing to serve and retrying later",
    )


def _reclaim_again(state: Ownership, event: Event) -> Decision:
    return Decision(state, (Elect(None),), "trying again to recreate the owner node")


def _reclaim_lost(state: Ownership, event: Event) -> Decision:
    return Decision(Ownership(), (StepDown(),), "another server was elected in the meantime; stepping down")


def _ended(state: Ownership, event: Event) -> Decision:
    return Decision(Ownership(Phase.ENDED), (StepDown(), Release()), "the context has ended")


Rule = Callable[[Ownership, "Event"], Decision]


def _table() -> dict[tuple[Phase, type], Rule]:
    rules: list[tuple[tuple[Phase, ...], type, Callable[..., Decision]]] = [
        ((Phase.WATCHING, Phase.WAITING, Phase.ASKING), OwnerVanished, _vanished),
        ((Phase.WATCHING, Phase.WAITING), OwnerDead, _dead),
        ((Phase.WATCHING, Phase.WAITING), Wanted, _wanted),
        ((Phase.WAITING,), WaitOver, _elect),
        ((Phase.WATCHING, Phase.WAITING, Phase.ASKING), OwnerSeen, _owner_seen),
        ((Phase.ASKING,), IncumbentAnswered, _incumbent_lives),
        ((Phase.ASKING,), IncumbentSilent, _elect),
        ((Phase.ASKING,), WorkFailed, _ask_later),
        ((Phase.ASKING,), WaitOver, _ask_again),
        # ElectionWon may arrive after the phase ELECTING. This server then holds the owner znode, and must use or release it.
        ((Phase.ELECTING, Phase.WATCHING, Phase.WAITING, Phase.ASKING), ElectionWon, _won),
        ((Phase.ELECTING,), ElectionLost, _lost),
        ((Phase.ELECTING,), CoordinationSilent, _no_election),
        ((Phase.ELECTING,), WorkFailed, _no_election),
        ((Phase.GRANTING,), Granted, _granted),
        ((Phase.GRANTING,), GrantRefused, _refused),
        ((Phase.ADOPTING,), Adopted, _adopted),
        ((Phase.ADOPTING,), AdoptFailed, _not_adopted),
        ((Phase.BASING,), BaseReady, _based),
        ((Phase.STARTING,), DriverReady, _ready),
        ((Phase.BASING, Phase.STARTING), StartFailed, _not_started),
        ((Phase.PLANNING,), JobsPlanned, _planned),
        ((Phase.PLANNING,), DriverLost, _driver_lost_in_plan),
        ((Phase.OWNING, *MOVING, Phase.RECLAIMING), DriverLost, _driver_lost),
        ((Phase.OWNING, *MOVING, Phase.RECLAIMING), Rewound, _rewound),
        ((Phase.WATCHING, Phase.WAITING), TakeOverAsked, _asked_to_take_over),
        ((Phase.OWNING,), Idle, sleeping.doze),
        ((Phase.DOZING,), FellAsleep, sleeping.fell_asleep),
        ((Phase.SLEEPING, Phase.RECLAIMING), Needed, sleeping.wake),
        ((Phase.OWNING, Phase.SLEEPING), MoveAsked, _move),
        ((Phase.QUIESCING,), Quiet, _quiet),
        ((Phase.HANDING,), Reconfigure, _reconfigure),
        (MOVING, MoveFailed, _not_moved),
        (MOVING, WorkFailed, _not_moved),
        (MOVING, OwnerVanished, _move_interrupted),
        ((Phase.OWNING, Phase.SLEEPING), OwnerVanished, _reclaim),
        ((Phase.RECLAIMING,), ElectionWon, _reclaimed),
        ((Phase.RECLAIMING,), ElectionLost, _reclaim_lost),
        ((Phase.RECLAIMING,), CoordinationSilent, _reclaim_later),
        ((Phase.RECLAIMING,), WorkFailed, _reclaim_later),
        ((Phase.RECLAIMING,), WaitOver, _reclaim_again),
        ((*TAKING_OVER, Phase.DOZING), WorkFailed, _failed),
        (tuple(phase for phase in HOLDING if phase is not Phase.HANDING), OwnerSeen, _displaced),
        ((Phase.HANDING,), OwnerSeen, _handed_over),
        (HOLDING, Superseded, _superseded),
        (tuple(phase for phase in Phase if phase is not Phase.ENDED), ContextEnded, _ended),
    ]
    return {(phase, event): rule for phases, event, rule in rules for phase in phases}


TABLE: dict[tuple[Phase, type], Rule] = _table()
"""The state machine: the rule for each phase and event type."""
