"""Results of jobs as JSON text."""

import datetime
import json
import math
from array import array
from collections import deque, namedtuple
from decimal import Decimal
from enum import Enum
from itertools import groupby

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyspark.resultiterable import ResultIterable
from pyspark.sql.types import Row, StructType, UserDefinedType

from jobserver.results.json_values import (
    MAX_DEPTH,
    ResultTooDeep,
    ResultTooLarge,
    UnusableResult,
    to_json,
)

Point = namedtuple("Point", "x y")


class Colour(Enum):
    RED = 1


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (None, None),
        (Point(1, 2.5), [1, 2.5]),
        ({1: "a", None: "b", False: "c"}, {"1": "a", "null": "b", "false": "c"}),
        ({(1, 2): "a"}, {"(1, 2)": "a"}),
        ({1.5: "a"}, {"1.5": "a"}),
        (float("nan"), None),
        ([1.0, float("inf"), {"a": float("-inf")}], [1.0, None, {"a": None}]),
        (b"\x00\xff", "AP8="),
        (Decimal("1.10"), "1.10"),
        (datetime.date(2026, 1, 2), "2026-01-02"),
        (Colour.RED, "Colour.RED"),
        ({"nan": float("nan"), "odd": [Decimal(1), b"a"]}, {"nan": None, "odd": ["1", "YQ=="]}),
        (2**80, 2**80),
        ("\ud800", "\ud800"),
    ],
)
def test_a_result_becomes_the_json_value_that_the_contract_names(value, expected):
    assert json.loads(to_json(value)) == expected


def test_numpy_scalars_and_arrays_become_numbers_and_arrays():
    scalar = type("float64", (), {"__module__": "numpy", "tolist": lambda self: 1.5})
    array = type("ndarray", (), {"__module__": "numpy", "tolist": lambda self: [[1, 2], [3, float("nan")]]})
    assert json.loads(to_json([scalar(), array()])) == [1.5, [[1, 2], [3, None]]]


def test_a_dataframe_is_refused_with_the_advice_to_collect():
    frame = type("DataFrame", (), {"__module__": "pyspark.sql.classic.dataframe"})
    with pytest.raises(UnusableResult, match="collect"):
        to_json({"df": frame()})


def test_a_result_that_contains_itself_is_refused():
    loop: list = []
    loop.append(loop)
    with pytest.raises(ResultTooDeep, match="itself"):
        to_json(loop)


def test_a_result_nested_too_deeply_for_json_is_refused():
    deep: list = []
    for _ in range(100_000):
        deep = [deep]
    with pytest.raises(ResultTooDeep, match=str(MAX_DEPTH)):
        to_json(deep)


def test_the_same_list_twice_is_no_cycle():
    shared = [float("nan")]
    assert json.loads(to_json([shared, shared])) == [[None], [None]]


def test_a_result_over_the_limit_is_refused_and_one_at_the_limit_is_not():
    assert to_json("x" * 8, limit=10) == '"xxxxxxxx"'
    with pytest.raises(ResultTooLarge, match="11 bytes"):
        to_json("x" * 9, limit=10)


def test_a_value_whose_str_fails_is_refused_and_not_raised_as_it_is():
    class Rude:
        def __str__(self):
            raise OSError("no")

    with pytest.raises(UnusableResult, match="Rude"):
        to_json([Rude()])


def test_an_integer_with_too_many_digits_is_refused():
    with pytest.raises(UnusableResult, match="digits"):
        to_json(10**5000)


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner) | st.tuples(inner, inner),
    )
)
def test_every_plain_value_has_json_that_strict_parsers_read(value):
    def refuse(constant):
        raise AssertionError(constant)

    json.loads(to_json(value), parse_constant=refuse)


def test_iterators_keep_their_items_beside_values_that_need_a_second_pass():
    assert to_json({"rows": iter(range(3)), "mean": float("nan")}) == '{"rows":[0,1,2],"mean":null}'
    assert to_json({"v": map(float, ["1", "nan", "3"])}) == '{"v":[1.0,null,3.0]}'
    assert to_json([(iter([n]) for n in range(2)), {(1, 2): 3}]) == '[[[0],[1]],{"(1, 2)":3}]'


def test_an_iterator_that_fails_midway_fails_the_result():
    with pytest.raises(UnusableResult, match="could not convert string to float"):
        to_json(map(float, ["1", "one", "3"]))


def test_iterators_whose_items_expire_and_other_collections_become_arrays():
    assert to_json(groupby("aab")) == '[["a",["a","a"]],["b",["b"]]]'
    assert to_json([range(2), deque([1]), array("d", [0.5]), ResultIterable([1])]) == "[[0,1],[1],[0.5],[1]]"
    assert to_json([{"a": iter([1])}.values(), {iter([2])}, math.nan]) == "[[[1]],[[2]],null]"


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        (b"ab", "YWI="),
        (Row(a=1, b=b"ab"), '{"a":1,"b":"YWI="}'),
        (Row("a", "a")(1, 2), "[1,2]"),
        (Point(1, "é"), '{"x":1,"y":"é"}'),
        ((datetime.date(2026, 1, 2), 1), '["2026-01-02",1]'),
        (frozenset([1]), "[1]"),
        (datetime.date(2026, 1, 2), "2026-01-02"),
        (Decimal("1.50"), "1.50"),
    ],
)
def test_a_key_is_data_that_other_languages_can_read(key, expected):
    assert json.loads(to_json({key: 1})) == {expected: 1}


@pytest.mark.parametrize(
    "keys", [(1, "1"), (None, "null"), ("true", True), (-1e-7, "-1e-07"), (b"ab", "YWI="), (Decimal(1), "1")]
)
def test_keys_with_the_same_text_are_refused(keys):
    with pytest.raises(UnusableResult, match="use distinct keys"):
        to_json([dict.fromkeys(keys)])
    assert len(json.loads(to_json([{key: 1} for key in keys]))) == 2


def test_a_user_defined_type_without_a_text_is_what_spark_stores():
    class Stored(UserDefinedType):
        @classmethod
        def sqlType(cls):
            return StructType().add("values", "string")

        def serialize(self, obj):
            return ([1 / 3],)

    matrix = type("DenseMatrix", (), {"__UDT__": Stored(), "__str__": lambda self: "0.33"})
    vector = type("DenseVector", (), {"__UDT__": Stored(), "__str__": lambda self: "[1.0]"})
    own = type("Own", (), {"__UDT__": Stored()})
    assert json.loads(to_json([matrix(), own(), vector()])) == [*[{"values": [1 / 3]}] * 2, "[1.0]"]


@pytest.mark.parametrize("text", ["", "]}", '"]', "\\", '\\"]', "[" * 2000])
@pytest.mark.parametrize("wrap", [lambda text, inner: [text, inner], lambda text, inner: {text: inner}])
def test_the_depth_of_a_result_is_limited_whatever_its_strings_contain(wrap, text):
    def nested(depth):
        value = "x" * 3000
        for _ in range(depth):
            value = wrap(text, value)
        return value

    assert json.loads(to_json(nested(300))) == nested(300)
    with pytest.raises(ResultTooDeep, match="nested deeper than"):
        to_json(nested(1001))
