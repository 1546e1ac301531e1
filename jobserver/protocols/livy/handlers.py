"""Livy's routes. Sessions and batches share most of them. Each request is held while it cannot be answered."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import replace
from functools import partial

from jobserver.api import cors
from jobserver.api.envelopes import JSON, Answer, Streamed, json_answer
from jobserver.api.requests.calls import Call
from jobserver.api.requests.names import check_code, check_key
from jobserver.api.requests.parameters import Whole, Word
from jobserver.api.requests.rejections import Rejected
from jobserver.api.requests.routes import Route
from jobserver.api.requests.submissions import request_digest, usual_submission
from jobserver.model.errors import BadRequest, NotFound
from jobserver.model.launch_spec import PROXY_USER
from jobserver.model.proxy_users import proxy_user, stored_name
from jobserver.model.sessions import Dialect, Session
from jobserver.protocols.livy import bodies, responses
from jobserver.protocols.livy.logs import framed
from jobserver.protocols.livy.placement import JOIN, with_job_defaults
from jobserver.protocols.livy.retries import Hold
from jobserver.protocols.livy.sessions import Asker
from jobserver.protocols.livy.statements import Posted
from jobserver.protocols.livy.states import Seen
from jobserver.service.saved import note

PATHS = {Dialect.LIVY: "/sessions", Dialect.BATCH: "/batches"}
DO_AS = Word("doAs", "The user to impersonate. It takes precedence over `proxyUser`.")
FROM = Whole("from", "Number of entries to skip.", lowest=0)
SIZE = Whole("size", "Maximum number of entries to return.", lowest=0)
ORDER = Word("order", "Use `desc` to list the newest first.")
FIRST_LINE = Whole("from", "Zero-based index of the first line. If omitted, the last lines are returned.")
LINES = Whole(
    "size",
    "Maximum number of lines, or -1 for all. If omitted, all lines starting at `from` are returned, "
    "or the last 100 if `from` is also omitted.",
)


def has_path(raw_path: str) -> bool:
    """Whether a path is Livy's, so that its errors have Livy's form."""
    return "/".join(raw_path.split("/")[:2]) in (*PATHS.values(), "/version")


class LivyCall:
    """One request about sessions or about batches. Raises Rejected for a foreign page, and for a `doAs` that is not allowed."""

    def __init__(self, call: Call, dialect: Dialect) -> None:
        cors.check_read(call.request, call.limits.trusted_origins)
        self._call = call
        self._dialect = dialect
        self._livy = call.service.livy
        self._hold = Hold(call.limits.hold)
        do_as = DO_AS.read(call.query)
        self._asker = Asker(call.caller, do_as and self._proxy_user(do_as))

    async def post(self) -> Answer:
        """POST /sessions, POST /batches: answered at once. What fails later is the state `dead`."""
        call, path = self._call, PATHS[self._dialect]
        key, body = check_key(call.idempotency_key), await call.body()
        wanted = bodies.session(body) if self._dialect is Dialect.LIVY else bodies.batch(body)
        wanted = with_job_defaults(wanted, usual_submission(call.principal, call.limits))
        check_code(wanted.settings, call.limits.max_binaries)
        wanted = replace(wanted, proxy_user=self._proxy_user(self._asker.do_as or wanted.proxy_user))
        if wanted.join is not None:
            wanted = replace(wanted, join=stored_name(call.limits.proxy_users, call.caller, wanted.join))
        elif self._dialect is Dialect.LIVY and "contexts:start" not in call.caller.permissions:
            raise Rejected(
                403,
                f"A session with a context of its own needs the permission contexts:start; {JOIN} in conf joins one.",
            )
        digest = request_digest("POST", path, call.query_text, body)
        seen = Seen(await self._livy.open(call.caller, wanted, key, digest, self._hold))
        place = {"Location": call.address(f"{path}/{seen.session.number}")}
        return json_answer(responses.session(seen, framed(seen, []), self._page), 201, place)

    async def listed(self) -> Answer:
        """GET /sessions, GET /batches"""
        start, asked = FROM.read(self._call.query) or 0, SIZE.read(self._call.query)
        size = responses.PAGE if asked is None else asked
        found, total = await self._hold.until_done(
            lambda: self._livy.listed(self._asker, self._dialect, start, size)
        )
        shown = [responses.session(seen, framed(seen, []), self._page) for seen in found]
        return json_answer({"from": start, "total": total, "sessions": shown})

    async def get(self) -> Answer:
        """GET /sessions/<id>, GET /batches/<id>"""
        seen = await self._seen(self._hold)
        return json_answer(responses.session(seen, await self._livy.logs.end(seen), self._page))

    async def state(self) -> Answer:
        """GET …/<id>/state"""
        seen = await self._seen(self._hold)
        return json_answer({"id": seen.session.number, "state": seen.state})

    async def log(self) -> Answer:
        """GET …/<id>/log"""
        start, size = FIRST_LINE.read(self._call.query), LINES.read(self._call.query)
        seen = await self._seen(None)
        lines = await self._livy.logs.whole(seen, self._hold)
        return json_answer(responses.log_page(seen.session.number, lines, start, size))

    async def delete(self) -> Answer:
        """DELETE …/<id>: answered when the application has ended."""
        await self._livy.delete(self._call.caller, await self._session(), self._hold)
        return json_answer({"msg": "deleted"})

    async def post_statement(self) -> Answer:
        """POST /sessions/<id>/statements"""
        call = self._call
        key, body, session = check_key(call.idempotency_key), await call.body(), await self._session()
        language, code = bodies.statement(body, session.document["shown"]["kind"])
        path = f"/sessions/{session.number}/statements"
        digest = request_digest("POST", path, call.query_text, body)
        posted = await self._livy.statements.post(
            session, Posted(language, code, call.principal), key, digest, self._hold
        )
        return Answer(
            201, responses.statement(posted), JSON, {"Location": call.address(f"{path}/{posted.number}")}
        )

    async def statements(self) -> Streamed:
        """GET /sessions/<id>/statements: only one output is in memory at a time."""
        query, session = self._call.query, await self._session()
        step = -1 if (ORDER.read(query) or "").lower() == "desc" else 1
        numbers = range(session.entries)[::step][FROM.read(query) :][: SIZE.read(query)]

        async def pieces() -> AsyncGenerator[bytes, None]:
            yield b'{"total_statements":%d,"statements":[' % session.entries
            for number in numbers:
                found = await self._hold.until_done(partial(self._livy.statements.find, session, number))
                yield (b"" if number == numbers[0] else b",") + responses.statement(found)
            yield b"]}"

        return Streamed(200, pieces(), JSON)

    async def statement(self) -> Answer:
        """GET /sessions/<id>/statements/<n>"""
        poll = partial(self._livy.statements.poll, await self._session(), self._number)
        return Answer(200, responses.statement(await self._hold.until_done(poll)))

    async def cancel(self) -> Answer:
        """POST /sessions/<id>/statements/<n>/cancel"""
        call, session = self._call, await self._session()
        await self._hold.until_done(partial(self._livy.statements.cancel, session, self._number))
        await note(call.service.store, call.principal, "cancel statement", session.label, {"item": call.item})
        return json_answer({"msg": "canceled"})

    async def version(self) -> Answer:
        """GET /version"""
        return json_answer({"version": responses.VERSION})

    async def _session(self) -> Session:
        return await self._hold.until_done(
            lambda: self._livy.find(self._asker, self._dialect, self._call.name)
        )

    async def _seen(self, through_failover: Hold | None) -> Seen:
        return await self._hold.until_done(partial(self._livy.seen, await self._session(), through_failover))

    @property
    def _number(self) -> int:
        text = self._call.item
        if not (text.isascii() and text.isdigit() and len(text) < 10):
            raise NotFound("Statement not found")
        return int(text)

    @property
    def _page(self) -> str:
        request = self._call.request
        scheme = "https" if request.headers.get("X-Forwarded-Proto") == "https" else request.scheme
        return f"{scheme}://{request.host}{self._call.address('/')}"

    def _proxy_user(self, asked: str | None) -> str | None:
        """For whom Spark works if the caller asks for this user. Raises Rejected."""
        try:
            user = proxy_user(self._call.limits.proxy_users, self._call.caller, asked)
        except BadRequest as error:
            raise Rejected(403, error.message.replace(PROXY_USER, "proxyUser")) from error
        if asked is not None and asked != user:
            raise Rejected(
                403,
                f"proxyUser is {asked[:100]!r}, but Spark works for you, {user!r}: access.proxy_users is 'caller'",
            )
        return user


def _handler(
    dialect: Dialect, answer: Callable[[LivyCall], Awaitable[Answer | Streamed]]
) -> Callable[[Call], Awaitable[Answer | Streamed]]:
    return lambda call: answer(LivyCall(call, dialect))


HANDLERS = {
    Route.LIVY_VERSION: _handler(Dialect.LIVY, LivyCall.version),
    Route.POST_SESSION: _handler(Dialect.LIVY, LivyCall.post),
    Route.LIST_SESSIONS: _handler(Dialect.LIVY, LivyCall.listed),
    Route.GET_SESSION: _handler(Dialect.LIVY, LivyCall.get),
    Route.GET_SESSION_STATE: _handler(Dialect.LIVY, LivyCall.state),
    Route.GET_SESSION_LOG: _handler(Dialect.LIVY, LivyCall.log),
    Route.DELETE_SESSION: _handler(Dialect.LIVY, LivyCall.delete),
    Route.POST_STATEMENT: _handler(Dialect.LIVY, LivyCall.post_statement),
    Route.LIST_STATEMENTS: _handler(Dialect.LIVY, LivyCall.statements),
    Route.GET_STATEMENT: _handler(Dialect.LIVY, LivyCall.statement),
    Route.CANCEL_STATEMENT: _handler(Dialect.LIVY, LivyCall.cancel),
    Route.POST_BATCH: _handler(Dialect.BATCH, LivyCall.post),
    Route.LIST_BATCHES: _handler(Dialect.BATCH, LivyCall.listed),
    Route.GET_BATCH: _handler(Dialect.BATCH, LivyCall.get),
    Route.GET_BATCH_STATE: _handler(Dialect.BATCH, LivyCall.state),
    Route.GET_BATCH_LOG: _handler(Dialect.BATCH, LivyCall.log),
    Route.DELETE_BATCH: _handler(Dialect.BATCH, LivyCall.delete),
}
