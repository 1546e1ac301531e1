"""Drills: the faults that a server brings about when it is asked, and the scorecards."""

from __future__ import annotations

from jobserver import __version__
from jobserver.api.envelopes import Answer, instant, json_answer
from jobserver.api.requests.calls import Call
from jobserver.api.requests.parameters import Span, Whole, Word
from jobserver.model.drills import LONGEST_OUTAGE, Fault
from jobserver.model.errors import BadRequest, FaultRefused
from jobserver.service.drills import Faults

LIMIT = Whole("limit", "Maximum number of scorecards to return.", 0, 1000, default=20)
FAULT = Word("fault", "The fault to inject.", tuple(fault.value for fault in Fault), needed=True)
CONTEXT = Word("context", "ID of the drill's context.")
SECONDS = Span(
    "seconds",
    "Duration of a freeze or network partition, at most 5m. The default is long enough for a takeover.",
)


async def list_scorecards(call: Call) -> Answer:
    """GET /drills: newest first."""
    return json_answer(await call.service.scorecards.newest(LIMIT.read(call.query) or 0))


async def get_scorecard(call: Call) -> Answer:
    """GET /drills/<id>"""
    return json_answer(await call.service.scorecards.find(call.name))


async def post_scorecard(call: Call) -> Answer:
    """POST /drills"""
    _enabled(call)
    await call.service.scorecards.keep(await call.body())
    return json_answer({"status": "SUCCESS"}, 201)


async def get_faults(call: Call) -> Answer:
    """GET /cluster/<server>/faults: what it can break, whether something is broken, and what it sees of a context."""
    faults, context_id = _own(call), CONTEXT.read(call.query)
    return json_answer(
        {
            "faults": faults.breaker.offered(),
            "seconds": faults.breaker.outage,
            "broken": faults.breaker.broken,
            "miscarried": faults.breaker.miscarried,
            "life": faults.breaker.me.incarnation,
            "version": __version__,
            "now": instant(call.service.store.now()),
            "context": None if context_id is None else await faults.traces.of(context_id),
        }
    )


async def post_fault(call: Call) -> Answer:
    """POST /cluster/<server>/faults: 202 when the fault is in the audit; it begins a moment later."""
    breaker, fault = _own(call).breaker, Fault(FAULT.read(call.query) or "")
    asked = SECONDS.read(call.query)
    seconds = breaker.outage if asked is None else asked
    if not 0 < seconds <= LONGEST_OUTAGE:
        raise BadRequest(f"seconds must be above 0 and at most {LONGEST_OUTAGE:g}, not {seconds:g}")
    await breaker.order(fault, CONTEXT.read(call.query), seconds, call.principal)
    return json_answer({"server": call.name, "fault": fault}, 202)


def _enabled(call: Call) -> Faults:
    if call.service.faults is None:
        raise FaultRefused(
            "this server allows no drills: set `drills.enabled` on all servers, or use `jobserver up --drills`"
        )
    return call.service.faults


def _own(call: Call) -> Faults:
    """These requests are never forwarded, and a balancer must not choose which server breaks."""
    faults = _enabled(call)
    if call.name != faults.breaker.me.id:
        raise FaultRefused(
            f"this is server {faults.breaker.me.id}; ask {call.name} at its own address, which GET /cluster shows"
        )
    return faults
