"""How an object was made: its record keeps that, and `auto` chooses a strategy by it."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jobserver.driver.storage.options import STRATEGIES, choose
from jobserver.driver.storage.origins import Origin, Recipe, Source, Upload, origin_for, origin_of
from jobserver.model import BinaryType
from tests.frozen import FOLDER

texts = st.text(max_size=8)
uploads = st.builds(Upload, texts, st.sampled_from(BinaryType), texts)
recipes = st.builds(Recipe, texts, st.lists(uploads, max_size=2).map(tuple), texts)
paths = st.lists(texts, max_size=2).map(tuple)
sources = st.builds(Source, texts, paths, st.dictionaries(texts, texts, max_size=2), texts)
origins = st.builds(Origin, st.none() | recipes, st.none() | sources, st.booleans())

SHARED = Source("parquet", ("hdfs://h:1/data",))


@given(origins)
def test_what_is_remembered_comes_back(origin):
    assert origin_of(origin.text()) == origin


@pytest.mark.parametrize(
    "text", ["", "no json", "[]", "7", "null", '{"recipe":{}}', '{"source":{"paths":3}}']
)
def test_an_unreadable_origin_says_nothing_and_breaks_nothing(text):
    assert origin_of(text) == Origin()


def test_a_newer_release_may_say_more():
    plain = {**json.loads(Origin(source=SHARED).text()), "colour": "blue"}
    assert origin_of(json.dumps(plain)).source == SHARED


@pytest.mark.parametrize(
    "source",
    [
        None,
        SHARED,
        Source("csv", ("s3a://bucket/a", "s3a://bucket/b"), settings={"spark.sql.ansi.enabled": None}),
        Source("csv", ("file:/data/a.csv",)),
        Source("csv", ("s3a://bucket/a", "/data/b.csv")),
    ],
)
def test_auto_writes_everything_and_remembers_the_files_for_a_refresh(source):
    assert choose("auto", source) == "materialize"
    text = origin_for("materialize", None, source, rebuilt=False).text()
    assert origin_of(text).source == source


@pytest.mark.parametrize("strategy", [each for each in STRATEGIES if each != "auto"])
def test_a_strategy_that_is_named_is_kept(strategy):
    assert choose(strategy, SHARED) == strategy


def test_a_source_that_is_none_is_refused_with_what_to_use():
    with pytest.raises(ValueError, match="use 'materialize'"):
        choose("source", None)


def test_the_frozen_origin_of_a_source_keeps_its_settings():
    source = origin_of((FOLDER / "source_origin_1.json").read_text()).source
    assert source == Source(
        "csv", ("hdfs://nn/sales",), {}, "0123", {"spark.sql.session.timeZone": "Asia/Tokyo"}
    )


def test_the_frozen_origin_with_the_start_of_a_version_is_read_and_written_again():
    text = (FOLDER / "dated_origin_1.json").read_text()
    assert origin_of(text) == Origin(
        changed_at=1799090000.5, current_since=("000000000001-000000000007", 1799090001.25)
    )
    assert origin_of(text).text() == text


def test_the_frozen_origin_with_a_chosen_level_is_read_and_written_again():
    text = (FOLDER / "level_origin_1.json").read_text()
    assert origin_of(text) == Origin(changed_at=1799090000.5, level_chosen=True)
    assert origin_of(text).text() == text
