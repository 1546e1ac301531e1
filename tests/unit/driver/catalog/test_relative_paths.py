"""Files at relative paths across drivers. `write` treats a folder as Hadoop does: an overwrite deletes a link, not its target."""

import errno
import shutil
from unittest.mock import MagicMock

import pytest

from jobserver.driver.catalog.relative_paths import RelativePaths
from jobserver.driver.catalog.requests import BeforeRelativeWrite
from jobserver.driver.orders import JobFailed
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.model import AttemptRef


class Driver:
    def __init__(self, root, name, scheme="file"):
        self.folder = root / name
        (self.folder / "own").mkdir(parents=True)
        journal = MagicMock()
        journal.folder.url = lambda relative: f"{scheme}://{root}/store/{relative}"
        self.paths = RelativePaths(self.folder, journal)

    def write(self, path, file, *, overwrite=False, is_client=True, is_stream=False):
        """Returns the warnings."""
        attempt, output = RunningAttempt(AttemptRef("job", 1), "", ""), self.folder / path
        self.paths.before_write(attempt, BeforeRelativeWrite(path, is_client, is_stream))
        if overwrite:
            output.unlink() if output.is_symlink() else shutil.rmtree(output)
        output.mkdir(parents=True, exist_ok=True)
        (output / file).write_text(file)
        for finish in attempt.before_success:
            finish()
        return attempt.warnings

    def read(self, path):
        return sorted(file.read_text() for file in (self.folder / path).iterdir() if file.is_file())


@pytest.mark.parametrize("path", ["out", "exports/ids", "./a/../own/b"])
@pytest.mark.parametrize("has_hard_links", [True, False])
def test_each_driver_reads_and_changes_what_clients_wrote_before(tmp_path, monkeypatch, path, has_hard_links):
    if not has_hard_links:
        monkeypatch.setattr("os.link", MagicMock(side_effect=OSError(errno.EXDEV, "cross-device link")))
    first = Driver(tmp_path, "first")
    assert first.write(path, "a") == first.write(path, "b") == []
    assert first.read(path) == ["a", "b"]
    path = path.removeprefix("./a/../")
    second = Driver(tmp_path, "second")
    assert second.read(path) == ["a", "b"]
    assert second.write(path, "c", overwrite=True, is_client=False) == []
    assert second.read(path) == Driver(tmp_path, "third").read(path) == ["c"]


def test_an_append_to_a_folder_keeps_the_outputs_inside_it(tmp_path):
    first = Driver(tmp_path, "first")
    first.write("out/day=1", "a")
    first.write("out", "b")
    for driver in (first, Driver(tmp_path, "second")):
        assert (driver.read("out/day=1"), driver.read("out")) == (["a"], ["b"])


@pytest.mark.parametrize(
    ("scheme", "path", "how"),
    [
        ("file", "out", {"is_client": False}),
        ("file", "out", {"is_stream": True}),
        ("file", "../out", {}),
        ("hdfs", "out", {}),
    ],
)
def test_an_output_that_is_not_kept_stays_an_ordinary_folder_and_gets_a_warning(tmp_path, scheme, path, how):
    driver = Driver(tmp_path, "first", scheme)
    [warning] = driver.write(path, "a", **how)
    assert f"{path} is on the driver's local disk" in warning
    assert driver.read(path) == ["a"]
    assert not (driver.folder / path).is_symlink()


def test_a_write_fails_if_its_files_cannot_be_kept(tmp_path):
    driver = Driver(tmp_path, "first")
    (tmp_path / "store").write_text("not a folder")
    with pytest.raises(JobFailed, match="could not be moved to the checkpoint store"):
        driver.write("out", "a")
    assert driver.read("out") == ["a"]


def test_a_driver_does_not_take_an_unreadable_store_for_an_empty_one(tmp_path):
    (tmp_path / "store").symlink_to(tmp_path / ("x" * 300))
    with pytest.raises(OSError, match="too long"):
        Driver(tmp_path, "first")
