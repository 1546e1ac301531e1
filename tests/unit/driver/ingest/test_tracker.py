"""Which files a streaming table reads, reports, forgets and lets `cleanSource` remove. Without Spark."""

import gzip
import json
import random
from pathlib import Path

import pytest

from checkpoint.errors import Corrupt
from checkpoint.stores.local import LocalFiles
from checkpoint.streams import positions as stream_positions
from jobserver.driver.ingest import cleaning, identity, inherited, tracker
from jobserver.driver.ingest.file_facts import DamagedFile, Stat, Track
from jobserver.driver.ingest.tracks import Tracks
from tests.fakes.input_folder import File, Folder, HdfsFolder, Stream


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


@pytest.mark.parametrize("rotation", ["rename", "copytruncate"])
def test_a_rotation_between_two_listings_keeps_the_order_of_the_lines(folder, stream, rotation):
    log = folder.put("/in/access.log", b"1\n")
    stream.run()
    folder.append("/in/access.log", b"2\n")
    if rotation == "rename":
        folder.rename("/in/access.log", "/in/access.log.1")
        folder.put("/in/access.log", b"3\n")
    else:
        folder.put("/in/access.log.1", log.content)
        folder.write(log, b"3\n")
    for _ in range(3):
        stream.poll(fully=False)
        assert sorted(stream.lines) == [b"1", b"2", b"3"][: len(stream.lines)]
    assert (len(stream.lines), kinds(stream)) == (3, [])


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


def test_a_second_link_to_a_cleaned_file_is_not_stored_again(folder, stream):
    file = folder.put("/in/a.json", b"1\n")
    stream.run()
    folder.files = {"/in/b.json": file}
    stream.tracker.cleaned(["/in/a.json"])
    assert (stream.run(), kinds(stream)) == ([b"1"], ["ambiguous"])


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


def test_a_file_that_returns_after_it_was_forgotten_is_reported(folder, stream, monkeypatch):
    monkeypatch.setattr(tracker, "MAX_GONE", 2)
    older = File(b"older\n", 0, 0)
    files = [folder.put(f"/in/{number}", b"%d\n" % number) for number in range(100)]
    stream.run()
    folder.files = {"/in/99": files[99]}
    stream.run(1000)
    stream.crash()
    folder.put("/in/new", b"new\n")
    folder.files["/in/older"] = older
    assert (len(stream.run()), kinds(stream)) == (102, [])
    folder.files |= {"/in/7": files[7], "/in/renamed": files[50]}
    assert (len(stream.run()), kinds(stream)) == (104, ["ambiguous"])
    assert "before: 2, such as /in/7" in stream.notices[0][1]
    copy = folder.put("/in/8")  # cp -p sets the time last
    stream.tracker.observe(stream.now, fully=True)
    copy.data, copy.modified = files[8].data, files[8].modified
    folder.files["/in/new"] = files[9]
    stream.run(100)
    assert "before: 2, such as" in stream.notices[1][1]


def test_a_bounded_number_of_periods_covers_the_times_of_all_forgotten_files():
    rng, tracks = random.Random(1), Tracks({})
    times = [rng.randrange(10**6) + rng.choice([0, 10**9]) for _ in range(3000)]
    for first in range(0, len(times), 50):
        for number in range(first, first + 50):
            tracks.put(number + 1, Track(f"/in/{number}", Stat(1, times[number]), (1, number)))
        tracks.forget(range(first + 1, first + 51))
    assert all(map(tracks.was_forgotten, times))
    assert not tracks.was_forgotten(10**8)
    assert len(json.dumps([*tracks.records.items()])) < 1000


def test_a_tracker_that_has_shrunk_continues_where_it_was(folder, stream, monkeypatch):
    monkeypatch.setattr(tracker, "MAX_GONE", 2)
    log = folder.put("/in/a.log", b"a\nb")
    for number in range(100):
        folder.put(f"/in/{number}", b"%d\n" % number)
    stored, tracks = stream.run(), stream.tracker.tracks
    folder.files = {"/in/a.log": log}
    for _ in range(10):
        folder.append("/in/a.log", b"b")
        stream.run(20)
    folder.append("/in/a.log", b"\n")
    assert stream.tracker.tracks is not tracks
    assert (stream.run(), kinds(stream)) == ([*stored, b"b" * 11], [])


@pytest.mark.parametrize(
    ("old", "new", "modified", "is_read", "is_reported"),
    [
        ("a.log", "a.log.1", 1001, True, False),
        ("a.log.1", "old/a.log.2.gz", 1001, True, False),
        ("a.json", "a.json.gz", 1001, True, False),
        ("a.log", "a.log.1", 2001, False, True),
        ("a.json", "b.json", 1001, False, True),
        ("part.1", "part.2", 1001, False, True),
        ("h1/a.log.1", "h2/a.log.2", 1001, False, True),
        ("a.json", "done/a.json", 2001, False, True),
        ("a.json", "b.json", 1002, False, False),
    ],
)
def test_a_file_that_is_renamed_during_the_upgrade_is_recognized_or_reported(
    old, new, modified, is_read, is_reported
):
    times, doubts = inherited.match({f"/in/{old}": 1001}, {f"/in/{new}": Stat(2, modified * 1000)})
    assert (times, len(doubts)) == ({f"/in/{new}": 1001} if is_read else {}, is_reported)


@pytest.mark.parametrize(("modified", "read"), [(1001, {"/in/a.log.1": 1001}), (2001, {})])
def test_a_log_that_begins_during_the_upgrade_is_read_from_its_start(modified, read):
    listed = {"/in/a.log": Stat(2, 3001000), "/in/a.log.1": Stat(2, modified * 1000)}
    times, doubts = inherited.match({"/in/a.log": 1001}, listed)
    assert (times, bool(doubts)) == (read, not read)


@pytest.mark.parametrize(("time", "names"), [(1001, ["a.log.2", "a.log.3"]), (1000, ["a.log.2"])])
def test_a_time_that_several_files_can_share_does_not_skip_a_file_during_the_upgrade(time, names):
    times, doubts = inherited.match(
        {"/in/a.log.1": time}, {f"/in/{name}": Stat(2, time * 1000) for name in names}
    )
    assert (times, len(doubts)) == ({}, len(names))


def test_logs_that_were_last_written_at_the_same_time_are_recognized_after_the_upgrade():
    logged = dict.fromkeys(("/in/access.log", "/in/error.log", "/in/other.log"), 1001)
    listed = dict.fromkeys(("/in/access.log.1", "/in/error.log.1", "/in/other.log"), Stat(2, 1001000))
    assert inherited.match(logged, listed) == (dict.fromkeys(listed, 1001), [])


def test_the_log_of_another_host_does_not_show_that_a_server_has_reopened_its_log(folder, stream):
    folder.put("/in/h1/a.log", b"1\n")
    stream.run(10)
    folder.rename("/in/h1/a.log", "/in/h1/a.log.1")
    folder.put("/in/h2/a.log", b"2\n")
    stream.run(10**6)
    assert removable(stream, has_writer=None)[0] == []


def test_an_incomplete_file_is_first_a_warning_and_then_damaged(folder, stream):
    folder.put("/in/a.gz", b"1\n").is_whole = False
    assert stream.run(30) == []
    assert "a.gz" in stream.tracker.warning()
    with pytest.raises(DamagedFile):
        stream.run(60)


def removable(stream, has_writer, assume_complete=False):
    tracks, warning = cleaning.select(
        stream.tracker, lambda _: has_writer, 0, assume_complete=assume_complete
    )
    return sorted(one.path.removeprefix("/in/") for one in tracks), warning


def test_a_log_that_may_have_paused_stays_with_a_warning_if_its_writer_cannot_be_seen(folder, stream):
    for name in ("events.json", "done.gz", "web.log"):
        folder.put(f"/in/{name}", f"{name}\n".encode())
    stream.run(10)
    folder.rename("/in/web.log", "/in/web.log.1")
    folder.put("/in/web.log", b"reopened\n")
    stream.run(10**6)
    names, warning = removable(stream, has_writer=None)
    assert names == ["web.log.1"]
    assert "open: 2, such as /in/events.json" in warning
    everything = ["done.gz", "events.json", "web.log.1"], None
    assert removable(stream, has_writer=None, assume_complete=True) == removable(stream, False) == everything
    assert removable(stream, has_writer=True, assume_complete=True) == ([], None)


def test_a_file_that_may_still_grow_is_not_finished(folder, stream):
    def finished():
        return removable(stream, has_writer=False)[0]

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


def test_a_compressed_log_is_read_up_to_its_last_complete_member_and_stays(folder, stream):
    log = folder.put("/in/access.log.gz", b"1\n2")
    log.is_whole, log.complete, log.has_writer = False, 3, True
    folder.put("/in/newer.json", b"0\n")
    assert stream.run(1000) == [b"0", b"1"]
    assert "access.log.gz is incomplete" in stream.tracker.warning()
    stream.crash()
    stream.run(1000)
    assert removable(stream, has_writer=False)[0] == []
    log.is_whole = True
    folder.write(log, b"1\n23\n")
    assert (stream.run(1000), kinds(stream), stream.tracker.warning()) == ([b"0", b"1", b"23"], [], None)
    assert "access.log.gz" not in removable(stream, has_writer=False)[0]


def test_an_incomplete_member_of_an_open_file_on_hdfs_does_not_stop_the_stream():
    folder = HdfsFolder()
    folder.is_open, stream = bool, Stream(folder)
    log = folder.put("/in/access.log.gz", b"1\n2")
    log.is_whole, log.complete = False, 2
    assert (stream.run(1000), "is incomplete" in stream.tracker.warning()) == ([b"1"], True)


def test_a_busy_compressed_log_with_a_damaged_member_is_reported(folder, stream):
    log = folder.put("/in/access.log.gz", b"1\n2")
    log.is_whole, log.complete = False, 2
    for _ in range(40):
        folder.append("/in/access.log.gz", b"3\n")
        stream.run(2)
    assert (stream.lines, "is incomplete or damaged" in stream.tracker.warning()) == ([b"1"], True)


@pytest.mark.parametrize(
    ("content", "stored"),
    [
        (b"1\n2" + bytes(600) + b"3\n" + bytes(600) + b"4\n", [b"1", b"2", b"3", b"4"]),
        (b"1\n" + bytes(9) + b"2\n", [bytes(9) + b"2", b"1"]),
        (b"1" + bytes(9) + b"2" + bytes(600) + b"3\n", [b"1" + bytes(9) + b"2", b"3"]),
        (bytes(600) + b"1\n", [b"1"]),
    ],
)
def test_the_lines_behind_a_gap_that_stays_are_stored_and_the_file_is_reported_and_kept(
    folder, stream, content, stored
):
    folder.put("/in/a.json", content).has_writer = True
    assert len(stream.run(50, 50)) < len(stored)
    assert stream.run(50, 50) == stored
    assert "has NUL bytes" in stream.notices[0][1]
    folder.put("/in/newer.json", b"5\n")
    stream.crash()
    assert (len(stream.run(1000)), removable(stream, has_writer=False)[0]) == (len(stored) + 1, [])


def test_fields_that_are_padded_with_nul_bytes_are_content(folder, stream):
    lines = [(b"%d" % number).ljust(40, b"\0") + b"." for number in range(9)]
    folder.put("/in/a.txt", b"\n".join(lines))
    folder.put("/in/newer.txt", b"9\n")
    assert (stream.run(30, 60), kinds(stream)) == ([*lines, b"9"], [])
    stream.run(1000)
    assert removable(stream, has_writer=False)[0] == ["a.txt"]


@pytest.mark.parametrize("content", [b"", b"1\n"])
def test_a_file_that_ends_with_nul_bytes_stays_with_a_warning_once_its_writer_is_gone(
    folder, stream, content
):
    file = folder.put("/in/a.json", content + bytes(20))
    file.has_writer = True
    folder.put("/in/newer.json", b"2\n")
    assert (stream.run(1000, 50), stream.tracker.warning()) == ([*content.split(), b"2"], None)
    file.has_writer = False
    assert "ends with NUL bytes" in stream.tracker.warning()
    assert removable(stream, has_writer=False)[0] == []
    del folder.files["/in/a.json"]
    stream.run(100)
    assert kinds(stream) == ["ambiguous"]


def test_a_memory_mapped_log_continues_after_a_long_pause(folder, stream):
    log = folder.put("/in/a.log", b"1\n".ljust(2000, b"\0"))
    stream.run(1000, 100)
    stream.crash()
    log.data = b"1\n2\n".ljust(2000, b"\0")
    assert (stream.run(), kinds(stream)) == ([b"1", b"2"], [])


def test_the_hole_that_copytruncate_leaves_is_skipped_at_once(folder, stream):
    log = folder.put("/in/a.log", b"first\n")
    stream.run()
    folder.put("/in/a.log.1", log.data)
    folder.write(log, bytes(6) + b"second\n")
    assert (stream.run(), kinds(stream)) == ([b"first", b"second"], [])


@pytest.mark.parametrize(
    ("name", "delay", "reports"), [("a.log", 12, 0), ("a.log", 300, 0), ("a.log", 3000, 1), ("a.json", 12, 1)]
)
def test_a_log_that_is_compressed_late_is_stored_once(folder, stream, name, delay, reports):
    folder.put(f"/in/{name}", b"1\n")
    stream.run()
    folder.rename(f"/in/{name}", "/in/waiting.tmp")
    stream.run(delay)
    folder.put(f"/in/{name.replace('.', '.2027-01-04.')}.gz", b"1\n")
    del folder.files["/in/waiting.tmp"]
    assert (stream.run(100), len(stream.notices)) == ([b"1"], reports)


@pytest.mark.parametrize(
    ("name", "is_ignored"),
    [("a.txt.3fA0b1cD", True), ("a.zst.3fa0b1cd", True), ("a.txt.3fa0b1cd", False), ("a.gz.20270104", False)],
)
def test_only_a_name_that_cannot_be_final_counts_as_a_download(name, is_ignored):
    assert identity.is_download(f"/in/{name}") == is_ignored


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
    tracks = Tracks(stream_positions.Layers(files, "s").load(sample["batch"][3]["position"]))
    [track] = tracks.all.values()
    assert tracks.forgotten == [(1798800000000000, 1798800005000000)]
    assert track._asdict() == {
        "path": "file:/in/a.log.1", "stat": Stat(size=14, modified=1798900000000000, tag=7), "key": (14, 3615564885),
        "lines": "71c4", "length": 14, "offset": 10, "mark": "ae91cf4b8752d119", "role": "rotated", "status": "present",
        "is_cut": False, "is_open": True, "is_doubtful": False,
    }  # fmt: skip


def numbered(count):
    return b"".join(b"line %06d\n" % number for number in range(count))


@pytest.mark.parametrize("earlier", ["a.txt", "a.txt.cc00b1cd"])
def test_a_repeated_download_is_stored_once(folder, earlier):
    stream = Stream(folder)
    folder.put(f"/in/{earlier}", numbered(1000))
    stream.run(100, 50)
    if earlier != "a.txt":
        folder.files.clear()
        stream.run(30, 30)
    folder.put("/in/a.txt.bf00b1cd", numbered(1100))
    stream.run(2)
    folder.rename("/in/a.txt.bf00b1cd", "/in/a.txt")
    stream.run(200, 100)
    assert sorted(stream.lines) == numbered(1100).splitlines()


def test_the_unused_end_of_a_preallocated_log_is_not_stored_after_its_compression(folder):
    stream, data = Stream(folder), numbered(1000) + bytes(1 << 20)
    folder.put("/in/app.log", data)
    stream.run(100, 50)
    folder.put("/in/app.log.1.gz", data).has_writer = False
    del folder.files["/in/app.log"]
    stream.run(200, 100)
    assert sorted(stream.lines) == numbered(1000).splitlines()
    assert "NUL bytes from byte 12000" in str(stream.notices)
    assert cleaning.select(stream.tracker, folder.has_writer, 0, assume_complete=True)[0] == []
