"""Which files a streaming table reads, reports, forgets and lets `cleanSource` remove. Without Spark."""

import gzip
import json
from pathlib import Path

import pytest

from checkpoint import stream_positions
from checkpoint.errors import Corrupt
from checkpoint.stores.local import LocalFiles
from jobserver.driver.ingest import tracker
from jobserver.driver.ingest.file_facts import DamagedFile, Stat, Track
from tests.fakes.input_folder import Folder, Stream


@pytest.fixture
def folder():
    return Folder()


@pytest.fixture
def stream(folder):
    return Stream(folder)


def kinds(stream):
    return [kind for kind, _ in stream.notices]


def test_a_last_line_without_a_break_waits_for_quiet_and_later_growth_is_reported(folder, stream):
    folder.put("/in/a.json", b"1\n2")
    assert (stream.run(4), stream.tracker.unread_bytes()) == ([b"1"], 1)
    assert (stream.run(4), kinds(stream)) == ([b"1", b"2"], [])
    folder.append("/in/a.json", b"3\n4")
    assert (stream.run(50), kinds(stream)) == ([b"1", b"2", b"3"], ["ambiguous"])


@pytest.mark.parametrize("second", ["/in/d=1/b.json", "/in/d=2/a.json", "/in/d=1/a-2.json"])
def test_equal_deliveries_are_both_stored(folder, stream, second):
    folder.put("/in/d=1/a.json", b"1\n")
    stream.run()
    folder.put(second, b"1\n")
    assert stream.run(100) == [b"1", b"1"]


@pytest.mark.parametrize("name", ["/in/a.json", "/in/b.json", "/in/a.json.gz"])
@pytest.mark.parametrize("content", [b"1\n", b"1\n2\n"])
def test_a_delivery_that_begins_like_a_deleted_one_is_stored_whole(folder, stream, name, content):
    folder.put("/in/a.json", b"1\n")
    stream.run()
    folder.files.clear()
    stream.run(100)
    folder.put(name, content)
    assert (stream.run(), kinds(stream)) == ([b"1", *content.split()], ["ambiguous"] * (name == "/in/a.json"))


def test_an_equal_replacement_and_a_truncation_without_a_copy_are_reported(folder, stream):
    folder.put("/in/a.json", b"1\n")
    logs = folder.put("/in/b.log", b"2\n"), folder.put("/in/c.log", b"3\n4")
    stream.run()
    folder.put("/in/a.json", b"1\n")
    for log in logs:
        folder.write(log, b"")
    assert (stream.run(20), kinds(stream)) == ([b"1", b"2", b"3"], ["ambiguous", "ambiguous", "lost"])


def test_a_slow_upload_over_a_file_adds_only_its_new_lines(folder, stream):
    file, content = folder.put("/in/a.json", b"1\n2\n3\n"), b"1\n2\n3\n4\n"
    for length in (0, 1, 2, 3, 4, 5, 8):
        stream.run(2)
        folder.write(file, content[:length])
    assert (stream.run(100), kinds(stream)) == (content.split(), [])


def test_a_cleaned_file_that_a_mirror_brings_back_is_not_stored_again(folder, stream):
    file = folder.put("/in/a.json", b"1\n")
    stream.run()
    folder.files.clear()
    stream.tracker.cleaned(["/in/a.json"])
    stream.run(100)
    folder.files["/in/a.json"] = file
    assert (stream.run(), kinds(stream)) == ([b"1"], [])


def test_an_equal_export_that_replaces_that_of_another_day_is_stored(folder, stream):
    folder.put("/in/a.csv.20270101", b"1\n")
    stream.run()
    folder.files.clear()
    folder.put("/in/a.csv.20270102", b"1\n")
    assert stream.run() == [b"1", b"1"]


def test_a_file_that_is_deleted_before_its_turn_is_reported(folder):
    stream = Stream(folder, limit=1)
    folder.put("/in/a.json", b"1\n")
    folder.put("/in/b.json", b"2\n")
    stream.poll()
    del folder.files["/in/b.json"]
    assert (stream.run(20), kinds(stream)) == ([b"1"], ["ambiguous"])


def test_files_that_are_gone_are_forgotten_unless_the_whole_folder_is_empty(folder, stream, monkeypatch):
    monkeypatch.setattr(tracker, "MAX_GONE", 2)
    for number in range(10):
        folder.put(f"/in/{number}", b"%d\n" % number)
    stored = stream.run()
    mounted, folder.files = folder.files, {}
    stream.run(1000)
    folder.files = mounted
    assert stream.run() == stored
    folder.files = {"/in/0": mounted["/in/0"]}
    stream.run(1000)
    assert (len(stream.tracker.tracks.all), kinds(stream)) == (3, [])


def test_an_incomplete_file_is_first_a_warning_and_then_damaged(folder, stream):
    folder.put("/in/a.gz", b"1\n").is_whole = False
    assert stream.run(30) == []
    assert "a.gz" in stream.tracker.warning()
    with pytest.raises(DamagedFile):
        stream.run(60)


def test_a_file_that_may_still_grow_is_not_finished(folder, stream):
    def finished():
        return sorted(one.path.removeprefix("/in/") for one in stream.tracker.finished())

    for name in ("done.json", "done.gz", "quiet.log", "grown.json", "web.log"):
        folder.put(f"/in/{name}", f"{name}\n".encode())
    stream.run(10)
    assert finished() == ["done.gz"]
    folder.append("/in/grown.json", b"1\n")
    folder.rename("/in/web.log", "/in/web.log.1")
    folder.put("/in/web.log")
    folder.put("/in/newest.json", b"2\n")
    stream.run(10**6)
    assert finished() == ["done.gz", "done.json"]
    folder.append("/in/web.log", b"reopened\n")
    stream.run()
    assert "web.log.1" in finished()


def test_a_batch_writes_only_its_changes_and_an_uncommitted_layer_has_no_effect(tmp_path):
    files, records = LocalFiles(tmp_path), dict.fromkeys(range(1000), 0)
    layers = stream_positions.Layers(files, "s")
    base = layers.write(records, records.keys())
    for number in range(20):
        layers.committed(0)
        del records[number]
        position = layers.write(records, {number})
    layers.committed(0)
    layers.write({}, records.keys())
    layers.sweep(stream_positions.GRACE)
    assert position.startswith(base)
    assert len(files.names("s/files")) == len(position.split()) + 1 <= 6
    assert stream_positions.Layers(files, "s").load(position) == records
    files.replace(f"s/files/{base}", files.read(f"s/files/{base}")[:-1])
    with pytest.raises(Corrupt, match=base):
        stream_positions.Layers(files, "s").load(position)


def test_the_frozen_state_is_readable(tmp_path):
    sample, files = (
        json.loads((Path(__file__).parents[3] / "frozen/file_tracks_1.json").read_text()),
        LocalFiles(tmp_path),
    )
    for name, layer in sample["layers"].items():
        files.write_new(f"s/files/{name}", gzip.compress(json.dumps(layer).encode()))
    [row] = stream_positions.Layers(files, "s").load(sample["batch"][3]["position"]).values()
    assert Track.of(row)._asdict() == {
        "path": "file:/in/a.log.1", "stat": Stat(size=14, modified=1798900000000000, tag=7), "key": (14, 3615564885),
        "lines": "71c4", "length": 14, "offset": 10, "mark": "ae91cf4b8752d119", "role": "rotated", "status": "present",
        "is_cut": False, "is_open": True, "is_doubtful": False,
    }  # fmt: skip
