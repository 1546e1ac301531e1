"""AWS keys from a driver's environment are not saved with the RDDs of a Livy session."""

import json
from base64 import b64decode

from tests.integration.harness.driver_client import DriverProcess, Running
from tests.integration.protocols.test_cells_on_spark import Sessions

VARIABLES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
SAVED = """
from jobserver.job_process.livy import spark_values
lines = sc.textFile(path, 1)
spark_values.SparkValues.here._writer.write(lines._jrdd, 2**20)
"""
KEYS = """
options = ("access.key", "secret.key", "session.token")
lines.collect(), [lines._jrdd.rdd().firstParent(None).getConf().get(f"fs.s3a.{option}") for option in options]
"""


def answer(folder, monkeypatch, epoch, code):
    """Runs a statement in a new driver, whose keys end with its epoch."""
    for variable in VARIABLES:
        monkeypatch.setenv(variable, f"made-up-{variable}-{epoch}")
    process = DriverProcess(folder / str(epoch), checkpoint_root=str(folder / "checkpoints"))
    try:
        sessions = Sessions(Running(process, folder, epoch=epoch), folder)
        result = sessions.answer(code)
        assert not sessions.unsaved()
        return result
    finally:
        process.stop()


def test_a_saved_rdd_has_no_keys_and_gets_those_of_the_next_driver(tmp_path, monkeypatch):
    (tmp_path / "lines.txt").write_text("one\n")
    written = answer(tmp_path, monkeypatch, 1, f"path = {str(tmp_path / 'lines.txt')!r}{SAVED}")
    saved = b64decode(json.loads(written.strip("'"))["data"])
    assert b"fs.defaultFS" in saved
    assert b"made-up" not in saved
    keys = [f"made-up-{variable}-2" for variable in VARIABLES]
    assert answer(tmp_path, monkeypatch, 2, KEYS) == repr((["one"], keys))
