"""A cluster on what a released one has left: its contexts come back with their data, its jobs and saved texts go on."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow.ipc
import pytest
from pyhocon import ConfigTree

from jobserver.settings.loading import read_sections
from tests.frozen import SAMPLES, Sample
from tests.frozen.sample import FILES, Asking, wait_until

pytestmark = [pytest.mark.spark, pytest.mark.rank(15), pytest.mark.sample]

ORDER = "Order(number=1, amount=Decimal('9.90'), day=datetime.date(2024, 2, 29))"
FINAL = ("FINISHED", "ERROR", "KILLED")


@pytest.fixture(scope="module", params=SAMPLES, ids=lambda sample: sample.release)
def folder(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the files that the release has left."""
    sample: Sample = request.param
    copy = tmp_path_factory.mktemp(sample.release)
    sample.unpack(copy)
    return copy


@pytest.fixture(scope="module")
def shop(folder: Path, start_cluster: Any) -> Iterator[Asking]:
    """One server of today on this copy, with the settings of then."""
    with start_cluster(folder, servers=1, **read_sections(folder / "settings.yaml")) as running:
        yield Asking(running.url("s1"))


@pytest.fixture(scope="module")
def then(folder: Path) -> Any:
    """What the cluster answered in its time: `contents`, of the job of that name, and `answers` by path."""
    return json.loads((folder / "answers.json").read_text())


def test_all_that_had_ended_is_answered_as_it_was(shop: Asking, then: Any) -> None:
    for path, answer in then["answers"].items():
        assert without_user(shop.answer(path)) == answer, path


def without_user(response: Any) -> Any:
    """Jobs have gained the field `user`. Everything else must be as it was."""
    if isinstance(response, list):
        return [without_user(each) for each in response]
    if isinstance(response, dict) and "jobId" in response:
        return {key: value for key, value in response.items() if key != "user"}
    return response


def test_every_named_object_comes_back_equal(shop: Asking, then: Any) -> None:
    found = shop.run("sample:contents")["result"]
    expected = then["contents"]["contents"]
    # Python 3.12 has changed how an OrderedDict is shown.
    settings = repr(eval(expected["settings"], {"ConfigTree": ConfigTree}))
    assert found["contents"] == expected | {"settings": settings}
    assert set(found["names"]) == {*then["contents"]["names"], "committed"}


def test_unfinished_jobs_run_on_from_the_progress_that_they_had_saved(shop: Asking, then: Any) -> None:
    saved = {
        "value": ORDER,
        "long": repr("long" * 20_000),
        "commit": "['half']",
        "frame": then["contents"]["contents"]["types"][1],
    }
    jobs = [
        job["jobId"] for job in shop.get("/jobs?limit=100") if f"/jobs/{job['jobId']}" not in then["answers"]
    ]
    going_on = [job for job in jobs if shop.get(f"/jobs/{job}")["classPath"] == "sample:go_on"]
    wait_until(lambda: all(shop.get(f"/jobs/{job}")["status"] in FINAL for job in going_on))
    ended = [
        (shop.get(f"/jobs/{job}/config")["what"], shop.get(f"/jobs/{job}").get("result")) for job in going_on
    ]
    assert sorted(ended, key=str) == sorted([*saved.items(), ("value", ORDER)], key=str)


def test_saved_texts_uploads_and_data_files_serve_new_jobs(shop: Asking) -> None:
    query = "context=shop&sync=true"
    assert shop.run("word_count/word_count.WordCount", query=f"{query}&config=nightly")["result"] == {
        "a": 2,
        "b": 1,
    }
    answers = [shop.run(f"in_{kind}/in_{kind}:answer")["result"] for kind in ("egg", "wheel", "zip")]
    assert answers == ["egg", "wheel", "zip"]
    assert shop.run("in_jar/examples.WordLengths", {"input": {"words": ["to", "be"]}})["result"] == {"2": 2}
    assert shop.run("sample:data", {"path": shop.get("/data")[0]})["result"] == "to be or not to be"
    assert json.loads(shop.ask(f"/jobs?query=many&{query}", b""))["result"]["rows"] == [[4950]]


def test_a_repeated_request_gets_the_job_that_its_key_had_then(shop: Asking, then: Any) -> None:
    query = "context=shop&sync=true&config=nightly"
    again = shop.run("word_count/word_count.WordCount", query=query, Idempotency_Key="order 1")
    assert again["result"] == then["answers"][f"/jobs/{again['jobId']}/result"]


def test_rows_that_were_kept_as_arrow_are_read_as_arrow(shop: Asking, then: Any) -> None:
    (path,) = (
        name
        for name, value in then["answers"].items()
        if "rowCount" in str(value) and name.endswith("/result")
    )
    table = pyarrow.ipc.open_stream(
        io.BytesIO(shop.ask(path, Accept="application/vnd.apache.arrow.stream"))
    ).read_all()
    assert sorted(table.column("text").to_pylist(), key=str) == [None, "größer", "größer"]


def test_a_stream_goes_on_behind_the_files_that_it_had_copied(shop: Asking, folder: Path) -> None:
    (folder / "files" / "in" / "3.json").write_text('{"id": 3, "text": "new"}\n')
    assert (
        shop.run("copy_stream/copy_stream:copy", {"input": f"{FILES}/in", "output": f"{FILES}/out"})["result"]
        == 3
    )
