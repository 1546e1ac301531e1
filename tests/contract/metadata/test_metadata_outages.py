"""The statements that prepare for an outage of the database, and that record its queries afterwards."""

from dataclasses import replace

from store_records import PROBLEM, a_job, after, owned, the_job

from jobserver.model import JobState, OutcomeKind
from jobserver.model.access.grants import Kind
from jobserver.model.saved import SavedConfig, SavedQuery
from jobserver.store.engine.database import Database
from jobserver.store.outages import OutageRows


async def test_an_ended_job_is_recorded_once_with_its_history_and_only_in_an_existing_context(servers):
    store, fence = servers[0], await owned(servers[0])
    begun = replace(a_job(), attempt=1, started_at=after(1), ended_at=after(2))
    job = replace(begun, state=JobState.FINISHED, outcome=OutcomeKind.FINISHED, result="[1]", reused=True)
    failed = replace(
        begun, id="j2", state=JobState.ERROR, outcome=OutcomeKind.INVALID, error=PROBLEM, warnings=("w",)
    )
    for one in (job, replace(job, result="[2]"), failed, replace(job, id="j3", context_id="gone")):
        await store.outages.insert_ended(one)
        await store.outages.test_write()
    assert [await the_job(store), await the_job(store, "j2"), await store.job("j3")] == [job, failed, None]
    assert [move.state for move in await store.job_history("j1")] == [JobState.RUNNING, JobState.FINISHED]
    assert (await store.fence(fence.context_id)).epoch == fence.epoch


async def test_only_sqlite_is_local(tmp_path):
    for url, is_local in ((f"sqlite:///{tmp_path}/db", True), ("mysql://user@127.0.0.1/db", False)):
        database = Database.open(url, timeout=1.0)  # does not connect
        assert OutageRows(database, "s1").is_local is is_local
        await database.close()


async def test_the_times_of_the_last_changes_of_saved_items(store):
    await store.saved.put_query(SavedQuery("a", "select 1", "ann", after(1), after(2)))
    await store.saved.put_config(SavedConfig("b", {}, "ann", after(1), after(3)))
    found = [await store.saved.change_times(kind, ["a", "b"]) for kind in (Kind.QUERY, Kind.CONFIG)]
    assert found == [{"a": after(2)}, {"b": after(3)}]
