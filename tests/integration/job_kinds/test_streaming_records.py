"""A streaming table reads everyday files as the loader does, and names the cause where it cannot."""

import json
from pathlib import Path

import pytest

from tests.integration.harness import record_reading

pytestmark = [
    pytest.mark.extended("test_an_inferred_schema_is_kept_and_new_fields_are_rescued"),
    pytest.mark.spark35,
]

CSV = "id,zip,name,amount,day\n1,01234,Zoë Müller,1234.5,2026-03-02\n2,10115,Ann,-7.25,2026-03-25\n"
RECORDS = [
    {"id": 1, "zip": "01234", "at": "2026-03-02T09:00:00Z", "user": {"name": "Zoë Müller", "tags": ["a"]}},
    {"id": 2, "zip": "10115", "at": "2026-03-25T10:30:00.5+02:00", "user": None},
]
JSON = "".join(json.dumps(record, ensure_ascii=False) + "\n" for record in RECORDS)


def days(first, second):
    return CSV.replace("2026-03-02", first).replace("2026-03-25", second)


VARIATIONS = {
    "plain.csv": CSV,
    "windows.csv": CSV.replace("\n", "\r\n").encode("cp1252"),
    "carriage returns.csv": CSV.replace("\n", "\r").encode("utf-8-sig"),
    "unicode text.csv": CSV.replace(",", "\t").encode("utf-16"),
    "german.csv": days("02.03.2026", "25.03.2026")
    .replace(",", ";")
    .replace("1234.5", "1.234,5")
    .replace("7.25", "7,25"),
    "american.csv": days("3/2/2026 9:05 PM UTC", "3/25/2026 12:00 AM UTC")
    .replace("1234.5", '"$1,234.50"')
    .replace("-7.25", "($7.25)"),
    "month names.csv": days("2 März 2026", '"Wed, Mar 25, 2026"'),
    "hint.csv": "sep=|\n" + CSV.replace(",", "|"),
    "title.csv": "Orders of March\n\n" + CSV + ",,,,\n",
    "comment.csv": "# exported today\n" + CSV,
    "padded.csv": CSV.replace(",", ", ").replace("Ann", '"Lee, Ann"'),
    "line break.csv": CSV.replace("Ann", '"Ann\r\n\r\n""A"" Lee"'),
    "backslash.csv": CSV.replace("Ann", r'"Ann \"A\", Lee"'),
    "nul.csv": CSV.replace("Ann", '"A\0n, n\0"'),
    "nulls.csv": CSV + "3,NULL,NULL,NULL,n/a\n",
    "final separator.csv": CSV.replace("\n", ",\n"),
    "concatenated.csv": CSV + "\ufeff" + CSV,
    "no header.csv": CSV.partition("\n")[2],
    "at 09:00.csv": CSV,
    "plain.json": JSON,
    "windows.json": JSON.replace("\n", "\r\n\r\n").encode("cp1252"),
    "utf16.json": JSON.encode("utf-16"),
    "array.json": json.dumps(RECORDS),
    "indented.json": json.dumps(RECORDS, indent=2),
    "commas.json": JSON.replace("\n", ",\n"),
    "one line.json": JSON.replace("\n", ""),
    "letter case.json": JSON + '{"ID": "3", "User": {"NAME": "x"}}',
    "mixed.json": JSON + '{"id": 2.5, "zip": {"a": 1.10}, "at": ""}',
}
AB = "schema => 'a int, b string'"
YEAR = "the value of t is not within the years 1 to 9999; read Unix milliseconds as bigint, and use timestamp_millis"
CASES = [
    ("json", "", ['{"a": 1}', '{"a": 10.0}\n{"A": "7"}\n{"a": 9.99}\n{"a": "007"}'],
     [[10], [7], *[[None, "the value of a does not fit the type bigint"]] * 2]),
    ("json", "", ['{"a": 1.5}', '{"a": 9007199254740993}'], [[None, "the value of a has too many digits for the type double"]]),
    ("json", "schema => 't timestamp'", ['{"t": 1772442000000}\n{"t": "58136"}'], [[None, YEAR]] * 2),
    ("json", AB, ['{"A": 1, "a": 2}\n{"a": 2, "A": 1, "c": null}\n{"a": 1, "a": 2}\n{"a": 1\n[{"a": 3}, 4]\n[]'],
     [[2, None, {"A": "1"}], [2, None, {"A": "1"}], [2, None, "it has the key a twice"], [None, None, "it is not valid JSON"],
      [3, None], [None, None, "it is not a JSON object"]]),
    ("json", "schema => 'm map<string, array<struct<k: int>>>, x binary'",
     ['{"m": {"p": [{"k": 1, "v": 2}]}, "x": "YQ=="}\n{"m": 1}'],
     [[{"p": [{"k": 1}]}, "YQ==", {"m": '{"p":[{"k":1,"v":2}]}'}],
      [None, None, "the value of m does not fit the type map<string,array<struct<k:int>>>"]]),
    ("json", AB, ['{"b": "é"}\n'.encode() + b'{"b": "\xff"}'],
     [[None, "é"], [None, "\ufffd", "it has bytes that are invalid in the file's encoding"]]),
    ("json", "allowUnquotedFieldNames => true, allowComments => true", ["{a: 1 /* x */}\n{a: 2} // y"], [[1], [2]]),
    ("json", "multiLine => true", ['{"a":\n1}'], [[1]]),
    ("csv", AB, ["B;c;A\n x;y;1\n"], [[1, " x", {"c": "y"}]]),
    ("csv", AB, ['a,b\n1,"x\n2,"y"\n3\n4,5" pipe\n'],
     [[1, "x", "it has an unbalanced quote"], [2, "y"], [3, None, "it has 1 cells instead of 2"], [4, '5" pipe']]),
    ("csv", "", ["a,b\nx,1\nTotal,1\n"],
     [["x", 1], [None, None, "it looks like a row of totals; if it is data, set header => true"]]),
    ("csv", "header => true", ["a,b\nx,1\nTotal,1\n"], [["x", 1], ["Total", 1]]),
    ("csv", "", ["a,b\n1,2026-03-02\n", "a,b\n01234,\n3000000000,2026-03-02 10:00:00\n"],
     [[None, None, "the value of a does not fit the type bigint"],
      [3000000000, None, "the value of b does not fit the type date"]]),
    ("csv", "", ["a;b\n1,5;03/25/2026\n", "a;b\n1.234;03/04/2026\n"], [[1234, "2026-03-04"]]),
    ("csv", "schema => 'a double, b date'", ["a;b\n1.234;\n;03/04/2026\n"],
     [[None, None, "the value of a is ambiguous; set decimal => 'point' or 'comma'"],
      [None, None, "the value of b is ambiguous; set dates => 'dmy', 'mdy' or 'ymd'"]]),
    ("csv", "schema => 'a double, b double'", ['a,b\n52.123,"1,2"\n'],
     [[None, 1.2, "the value of a is ambiguous; set decimal => 'point' or 'comma'"]]),
    ("csv", f"{AB}, header => false", ["1,a|b\n2,c|d\n"], [[1, "a|b"], [2, "c|d"]]),
    ("csv", AB, ["b,a\n'x',1\n,\ntotal,5\n"], [[1, "'x'"], [None, None], [5, "total"]]),
    ("csv", "schema => 'a double'", ['a\n1.234\n"1,5"\n'],
     [[None, "the value of a is ambiguous; set decimal => 'point' or 'comma'"], [1.5]]),
    ("csv", AB, ["a,x\n1,p\n\na,b,z\n2,q,x\n3,r,x\n4,s,x\n"],
     [*[[None, None, "it is above the header"]] * 2, [2, "q", {"z": "x"}], [3, "r", {"z": "x"}], [4, "s", {"z": "x"}]]),
    ("csv", "decimal => 'comma', dates => 'dmy'", ["a;b\n1.234;03/04/2026\n"], [[1234, "2026-04-03"]]),
    ("csv", "schema => 'a double, b decimal(3, 1), c int', sep => ';'", ["a;b;c\n1.234;1.26;007\n"], [[1.234, 1.3, 7]]),
    ("csv", "schema => 'a decimal(9, 1)', locale => 'de-DE'", ['a\n1.234\n'], [[1234]]),
    ("csv", "dateFormat => 'MM/dd/yyyy', nullValue => 'x'", ["a,b\n01,03/04/2026\nx,x\n"], [["01", "2026-03-04"], [None, None]]),
    ("csv", "sep => '||', comment => '!', lineSep => '~', quote => '$'", ["!c~a||b~1||$x||y$~!d~"], [[1, "x||y"]]),
    ("csv", f"{AB}, enforceSchema => true, encoding => 'ISO-8859-1'", [b"b,x\n1,\xe9\n"], [[1, "é"]]),
    ("csv", r"header => false, sep => '\\t'", ["a\tb\nc\td\n"], [["a", "b"], ["c", "d"]]),
    ("csv", f"{AB}, multiLine => true, escape => '^'", ['a,b\n1,"x^"\ny"\n'], [[1, 'x"\ny']]),
    ("csv", "schema => '`a;b` string'", ["a;b\n1;2\n"], [["1;2"]]),
]  # fmt: skip


@pytest.fixture(scope="module")
def read(live, context):
    code = live.upload(Path(record_reading.__file__).read_text(), name="record_reading")
    return lambda **config: live.value(code, "record_reading:run", context, config)


def written(path, content):
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return str(path)


@pytest.mark.parametrize("name", VARIATIONS)
def test_a_stream_gets_the_rows_of_a_load(read, tmp_path, name):
    streamed, loaded = read(paths=[written(tmp_path / name, VARIATIONS[name])])
    assert isinstance(loaded, list)
    assert json.dumps(streamed) == json.dumps(loaded)


@pytest.mark.parametrize("case", CASES)
def test_a_value_is_stored_as_the_options_and_earlier_files_say_or_is_reported(read, tmp_path, case):
    form, options, contents, expected = case
    paths = [written(tmp_path / f"{at}.{form}", content) for at, content in enumerate(contents)]
    rows, _ = read(paths=paths, options=options)
    assert isinstance(rows, list), rows
    assert [list(row.values()) for row in rows] == expected
