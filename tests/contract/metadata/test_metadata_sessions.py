"""Clients' sessions and their entries, written by two servers at once."""

import asyncio
from dataclasses import replace
from datetime import timedelta

import pytest
from store_records import T0, a_context, after, an_outcome, owned, running

from jobserver.model import JobState
from jobserver.model.errors import BadRequest, KeyReused, SessionEnded, SessionExists
from jobserver.model.sessions import Clocks, Dialect, Ending, Entry, Session, TimeLimits
from jobserver.store.old_rows import old_sessions

ODD = {"code": "größe = '\\ %s \U0001f600 \ud800'", "more": [None, 1.5]}


def a_session(session_id="a", **fields):
    return replace(
        Session(session_id, Dialect.LIVY, 0, "ann", "c1", "ctx", T0, T0, Clocks(T0, T0, T0)), **fields
    )


def an_entry(key="k", **fields):
    return replace(Entry("a", 0, key, after(1), ODD), **fields)


async def test_a_session_is_found_as_it_was_written_by_id_number_and_name(store, other):
    wanted = a_session(name="Näme ", document=ODD, limits=TimeLimits(1.5, None, 60), owns_context=True)
    made = await store.sessions.open(wanted)
    assert made == replace(wanted, number=1) == await other.sessions.by_id("a")
    assert [await other.sessions.find(Dialect.LIVY, which) for which in (1, "Näme ")] == [made, made]
    for which in (0, -1, 2, 10**30, "Näme", "näme ", "1", "\ud800"):
        assert await other.sessions.find(Dialect.LIVY, which) is None
    assert await other.sessions.find(Dialect.BATCH, 1) is None


async def test_each_dialect_counts_from_one_and_a_repeated_write_takes_no_number(servers):
    wanted = [a_session(f"{dialect}{n}", dialect=dialect) for dialect in Dialect for n in range(5)]
    made = await asyncio.gather(*(server.sessions.open(one) for one in wanted for server in servers))
    assert made[::2] == made[1::2]
    assert {one.label for one in made} == {f"{dialect}-{n}" for dialect in Dialect for n in range(1, 6)}


async def test_of_two_with_one_name_one_is_refused_and_leaves_no_context(servers, store):
    asked = [
        server.sessions.open(a_session(n, name="x", context_id=n), a_context(n, n))
        for n, server in zip("ab", servers, strict=True)
    ]
    ends = {type(end): end for end in await asyncio.gather(*asked, return_exceptions=True)}
    assert ends.keys() == {Session, SessionExists}
    assert [one.id for one in await store.active_contexts()] == [ends[Session].context_id]
    assert (await store.fence(ends[Session].context_id)).epoch == 0


async def test_a_name_is_free_after_the_end_and_leads_to_the_newest(store):
    first = await store.sessions.open(a_session(name="x"))
    await store.sessions.end(first, Ending.FAILED, "It broke.", after(1))
    assert (await store.sessions.find(Dialect.LIVY, "x")).reason == "It broke."
    second = await store.sessions.open(a_session("b", name="x"))
    assert await store.sessions.find(Dialect.LIVY, "x") == second


async def test_a_key_is_one_session_of_one_user_and_one_request(store, other):
    wanted = a_session(idempotency_key="k", request_digest="d")
    made = await store.sessions.open(wanted)
    assert await other.sessions.open(replace(wanted, id="b"), a_context()) == made
    assert await store.active_contexts() == []
    with pytest.raises(KeyReused):
        await other.sessions.open(replace(wanted, id="b", request_digest="e"))
    assert (await other.sessions.open(replace(wanted, id="b", user="bob"))).number == 2


@pytest.mark.parametrize("text", ["x" * 256, "\ud800"], ids=["long", "no Unicode"])
async def test_names_and_keys_that_do_not_fit_are_refused(store, text):
    for field in ("name", "idempotency_key"):
        with pytest.raises(BadRequest):
            await store.sessions.open(a_session(**{field: text}))
    with pytest.raises(BadRequest):
        await store.sessions.entries.append(an_entry(text))


async def test_entries_of_two_servers_are_numbered_without_gaps_and_each_key_is_there_once(store, other):
    await store.sessions.open(a_session())
    made = await asyncio.gather(
        *(store.sessions.entries.append(an_entry(str(n))) for n in range(30)),
        *(other.sessions.entries.append(an_entry(str(n))) for n in range(39, 9, -1)),
    )
    listed = await store.sessions.entries.listed("a", None, 0, None)
    assert [entry.number for entry in listed] == list(range(40))
    assert all(entry == listed[entry.number] and entry.document == ODD for entry in made)
    assert (await store.sessions.by_id("a")).entries == 40
    with pytest.raises(KeyReused):
        await store.sessions.entries.append(an_entry("1", request_digest="another"))


async def test_entries_are_found_by_number_key_and_kind_and_a_removed_number_is_not_used_again(store):
    entries = store.sessions.entries
    await store.sessions.open(a_session())
    made = [await entries.append(an_entry(str(n), kind="ab"[n % 2])) for n in range(6)]
    assert [await entries.find("a", which) for which in (2, "3", 6, 10**30)] == [made[2], made[3], None, None]
    assert await entries.listed("a", "b", 2, 1) == [made[3]]
    await entries.remove(made[5])
    await entries.append(an_entry("5"))
    assert [entry.number for entry in await entries.listed("a", None, 4, 10**30)] == [4, 6]


async def test_of_two_changes_of_one_revision_the_second_is_refused(store, other):
    session = replace(await store.sessions.open(a_session()), revision=1, document={"n": 1})
    assert await store.sessions.rewrite(session)
    assert not await other.sessions.rewrite(replace(session, document={}))
    assert await other.sessions.by_id("a") == session
    entry = replace(
        await store.sessions.entries.append(an_entry()), revision=1, job_id="j", kind="x", document={}
    )
    assert await store.sessions.entries.rewrite(entry)
    assert not await other.sessions.entries.rewrite(replace(entry, job_id=None))
    assert await other.sessions.entries.find("a", 0) == entry


async def test_an_ended_session_takes_no_entry_and_keeps_its_first_reason(store, other):
    session = await store.sessions.open(a_session())
    entry = await store.sessions.entries.append(an_entry())
    assert not await other.sessions.end(session, Ending.EXPIRED, "Idle.", after(2), unless_used=True)
    assert await other.sessions.end(session, Ending.FAILED, "It broke.", after(3))
    assert await store.sessions.entries.append(an_entry()) == entry
    with pytest.raises(SessionEnded, match="It broke"):
        await store.sessions.entries.append(an_entry("next"))
    assert not await store.sessions.end(session, Ending.CLOSED, "Closed.", after(4))
    ended = await store.sessions.by_id("a")
    assert (ended.ending, ended.reason, ended.ended_at) == (Ending.CLOSED, "It broke.", after(3))


async def test_lists_are_by_dialect_user_and_end(store):
    async def listed(*asked):
        page, total = await store.sessions.listed(*asked)
        return "".join(one.id for one in page), total

    for n, fields in enumerate([{}, {"user": "bob"}, {"dialect": Dialect.JDBC}, {}, {}]):
        await store.sessions.open(a_session(str(n), created_at=after(n), **fields))
    await store.sessions.end(a_session("3"), Ending.EXPIRED, "", after(9))
    await store.sessions.end(a_session("4"), Ending.CLOSED, "", after(9))
    assert await listed(None, None, None, 1, 1) == ("1", 3)
    assert await listed(Dialect.LIVY, "ann", after(9), 0, 10**30) == ("03", 2)
    assert await listed(Dialect.LIVY, None, after(10), 0, 9) == ("01", 2)


async def test_a_session_works_while_a_job_of_an_entry_has_not_ended(store):
    fence, session = await owned(store), await store.sessions.open(a_session())
    entry = await store.sessions.entries.append(an_entry(job_id="j1"))
    assert await store.sessions.entries.working() == {}
    await running(store, fence)
    assert await store.sessions.entries.unfinished(session) == [entry]
    await store.finish_job(fence, an_outcome(), JobState.FINISHED, after(2))
    assert await store.sessions.entries.working() == {}
    assert (await store.sessions.of_job("j1")).id == "a"


async def test_clocks_move_forward_only_and_a_pause_never_beyond_now(store, other):
    await store.sessions.open(a_session())
    await store.sessions.touch({("a", False): after(90), ("a", True): after(10)})
    await other.sessions.note_round(after(100), timedelta(seconds=30))
    found = await store.sessions.by_id("a")
    assert (found.used_at, found.clocks) == (after(90), Clocks(after(30), after(40), after(100)))
    assert await store.sessions.last_round() == after(100)


@pytest.mark.parametrize("servers", ["sqlite", "mariadb"], indirect=True)
async def test_a_session_is_removed_after_its_cleanup_and_its_number_is_not_used_again(store):
    session = await store.sessions.open(a_session())
    for key in "abc":
        await store.sessions.entries.append(an_entry(key))
    await store.sessions.end(session, Ending.CLOSED, "", after(2))
    assert await store.old_rows.keys(old_sessions(after(3)), 9) == []
    await store.sessions.cleaned("a")
    assert await store.old_rows.keys(old_sessions(after(3)), 9) == ["a"]
    assert [await store.old_rows.delete_entries(["a"], 2) for _ in range(3)] == [2, 1, 0]
    assert await store.old_rows.delete_sessions(["a"]) == 1
    assert (await store.sessions.open(a_session("b"))).number == 2
