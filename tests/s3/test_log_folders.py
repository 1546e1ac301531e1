"""A sample of the seeded rotations, replayed on HDFS and MinIO beside a streaming table."""

import json
import random

import pytest

from tests.fakes.input_folder import Folder
from tests.integration.conftest import hdfs, hdfs_jar, java  # noqa: F401 - fixtures
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.live_cluster import Live
from tests.integration.job_kinds.test_streaming_tables import PATIENCE, Site
from tests.minio import BUCKET
from tests.s3.conftest import ClusterOnMinio
from tests.unit.driver.ingest.test_rotations import Log

REPLAY = """
import gzip, json, time

def run(spark, env, config):
    path = lambda name: spark._jvm.org.apache.hadoop.fs.Path(ROOT + name)
    system, before, writers = path("/").getFileSystem(spark._jsc.hadoopConfiguration()), {}, {}
    for state in json.load(open(STATES)):
        for inode in before.keys() - state.keys():
            system.delete(path(before[inode][0]), False)
        for inode, (name, text) in state.items():
            old_name, old = before.get(inode, (name, None))
            if name != old_name:
                system.mkdirs(path(name).getParent())
                assert system.rename(path(old_name), path(name))
            if text != old:
                if inode not in writers or not text.startswith(old):
                    writers[inode], old = system.create(path(name), True), ""
                data = text[len(old):].encode()
                writers[inode].write(gzip.compress(data) if name.endswith(".gz") else data)
                if ROOT.startswith("s3") or name.endswith(".gz"):
                    writers.pop(inode).close()
                else:
                    writers[inode].hflush()  # the file stays open, so listings show a stale length
        before = state
        time.sleep(0.05)  # so that the stream also sees intermediate states
"""


def states(seed):
    """The successive states of a folder. S3 shows no partial writes, so they are left out."""
    rng, folder, found = random.Random(seed), Folder(), [{}]
    logs = [Log(folder, name, rng, False) for name in ("access.log", "error.log")]
    for log, copies in zip(logs, (False, True), strict=True):
        log.copies, log.header, log.file.data, log.compress, log.is_dated = copies, b"", b"", 2, copies
    actors = [actor for log in logs for actor in (log.serve(), log.rotate())]
    while actors:
        if next(actor := rng.choice(actors), actors) is actors:
            actors.remove(actor)
        whole = {path: file for path, file in folder.files.items() if file.is_whole}
        state = {
            one.inode: (path, one.data[: one.data.rfind(b"\n") + 1].decode()) for path, one in whole.items()
        }
        found += [state] if state != found[-1] else []
    return found


@pytest.fixture(scope="module")
def live(minio, tmp_path_factory):
    with no_process_left(ClusterOnMinio(minio, tmp_path_factory.mktemp("logs"), 1, "cold")) as cluster:
        running = Live(cluster)
        yield running, running.context("logs")


@pytest.mark.parametrize("system", ["s3", "hdfs"])
def test_each_line_of_a_remote_log_folder_is_stored_once(live, system, request, tmp_path):
    root = f"s3a://{BUCKET}/logs" if system == "s3" else f"{request.getfixturevalue('hdfs').url}/logs"
    site, history = Site(*live, f"{root}/i[n]"), states(1)
    site.sql("DROP STREAMING TABLE IF EXISTS plays")
    site.sql(site.create("format => 'text'"))
    (file := tmp_path / "states.json").write_text(json.dumps(history))
    code = site.live.upload(f"ROOT, STATES = {root!r}, {str(file)!r}{REPLAY}", name=f"replay_{system}")
    site.live.value(code, f"replay_{system}:run", site.context, timeout=PATIENCE)
    kept = {line for _, text in history[-1].values() for line in text.splitlines()}
    stored = site.live.eventually(
        lambda: [line for (line,) in site.sql("TABLE plays")], kept.issubset, PATIENCE
    )
    assert len(stored) == len(set(stored))
    assert "ambiguous" not in (dict(site.sql("DESCRIBE STREAMING TABLE plays"))["problems"] or "")
