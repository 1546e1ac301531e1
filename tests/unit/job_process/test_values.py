"""Pickles that jobs of different versions of the code hand to each other, and those that earlier releases have stored."""

import hashlib
import itertools
import json
import pickle
import random
import struct
import sys
import weakref
from collections import Counter, defaultdict

import pytest

from checkpoint import binaries, catalog, layout
from checkpoint.manifest import Kind
from checkpoint.stores.local import LocalFiles
from jobserver.driver.code.uploads import Source
from jobserver.job_process.module_isolation import put_first
from jobserver.job_process.process import Killed
from jobserver.job_process.values import OUT_OF_BAND_SIZE, ValueExchange, read, write
from jobserver.model import BinaryType
from tests.fakes.uploads import Place, zipped
from tests.frozen import FOLDER, SAMPLES

MODEL = """
import dataclasses
import helper

@dataclasses.dataclass
class Model:
    number: int
    def version(self): return {version!r}
    def helped(self): return helper.VERSION
def make(): return Model(7)
def make_function(): return lambda number: Model(number)
"""


def version(version, **files):
    """An upload with a class `jobs.Model`, and the module that it imports."""
    modules = {"jobs": MODEL.format(version=version), "helper": f"VERSION = {version!r}", **files}
    return zipped({f"{name}.py": text for name, text in modules.items()})


class Jobs:
    """Jobs that write and read one file, each in a process of its own."""

    def __init__(self, folder):
        self.place, self.folder = Place(folder), folder
        self._names = (folder / f"value-{number}" for number in itertools.count())

    def written(self, upload, main="jobs:make"):
        with self.place.process():
            value = self.place.loaded(upload, main)()
            source = self.place.unpacked(upload, main).source
            path = next(self._names)
            write(value, {source.name: [source.digest, source.type.value, source.module]}, path)
            return path

    def find(self, root, source):
        """As the driver does that is asked for code."""
        digest, kind, module = source
        wanted = Source(digest, BinaryType(kind), module)
        assert wanted.name == root
        return self.place.uploads.provide(wanted, lambda: self.place.stored[digest]).folder


@pytest.fixture
def jobs(tmp_path):
    with Place(tmp_path).process():
        yield Jobs(tmp_path)


@pytest.mark.parametrize("main", ["jobs:make", "jobs:make_function"])
def test_a_value_has_the_class_of_the_readers_version(jobs, main):
    path = jobs.written(version("old"), main)
    with jobs.place.process():
        assert jobs.place.loaded(version("new"), "jobs:make")
        value = read(path, lambda root, source: pytest.fail("the reader has the class"))
        value = value(7) if callable(value) else value
        assert type(value) is sys.modules["jobs"].Model
        assert (value.number, value.version(), value.helped()) == (7, "new", "new")


def test_a_class_that_the_reader_lacks_is_that_of_the_writer_and_one_class_in_all_values(jobs):
    upload = version("old")  # once: a zip file contains the current time
    paths = [jobs.written(upload) for _ in range(2)]
    with jobs.place.process():
        assert jobs.place.loaded(zipped({"other.py": "def run(): return 1"}), "other:run")() == 1
        first, second = (read(path, jobs.find) for path in paths)
        assert (first.version(), first.helped()) == ("old", "old")
        assert first == second


def test_a_class_that_the_readers_module_lacks_leaves_that_module_as_it_is(jobs):
    upload = version("old")  # once: a zip file contains the current time
    paths = [jobs.written(upload) for _ in range(2)]
    with jobs.place.process():
        load = jobs.place.loaded(
            zipped({"jobs.py": "def run(): return 'new'", "helper.py": "VERSION = 'new'"}), "jobs:run"
        )
        first, second = (read(path, jobs.find) for path in paths)
        assert (first.version(), first == second) == ("old", True)
        assert load() == "new"
        assert not hasattr(sys.modules["jobs"], "Model")


def test_a_value_whose_code_nobody_has_any_more_says_so(jobs):
    path = jobs.written(version("old"))

    def gone(root, source):
        raise RuntimeError("no longer stored")

    with jobs.place.process(), pytest.raises(RuntimeError, match="no longer stored"):
        read(path, gone)


def as_before(value, root, source, path):
    """Write a pickle as release 190e955 did, whose classes had names below the name of their bundle."""
    data = pickle.dumps(value, protocol=0).replace(b"cjobs\n", f"c{root}.jobs\n".encode())
    header = json.dumps({root: source}).encode()
    path.write_bytes(struct.pack(">I", len(header)) + header + data)


@pytest.mark.parametrize("reader", ["the same", "a new version", "other code", "a module without the class"])
def test_a_pickle_of_an_earlier_release_is_read_by_any_version_of_the_code(jobs, reader):
    old = version("old")
    digest, path = hashlib.sha256(old).hexdigest(), jobs.folder / "stored"
    jobs.place.stored[digest] = old
    source = Source(digest, BinaryType.ZIP)
    with jobs.place.process():
        as_before(jobs.place.loaded(old, "jobs:make")(), source.name, [digest, "Zip", ""], path)
    uploads = {
        "the same": old,
        "a new version": version("new"),
        "other code": zipped({"other.py": ""}),
        "a module without the class": zipped({"jobs.py": ""}),
    }
    with jobs.place.process():
        put_first(jobs.place.unpacked(uploads[reader]).folder)
        value = read(path, jobs.find)
        assert (value.number, value.version()) == (7, "new" if reader == "a new version" else "old")
        assert value == read(path, jobs.find)
        write(value, {}, jobs.folder / "again")


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: sample.release)
def test_every_value_that_releases_have_stored_can_be_read(jobs, sample):
    sample.unpack(jobs.folder / "sample")
    files = LocalFiles(jobs.folder / "sample" / "checkpoints" / "sample")
    secret = (jobs.folder / "sample" / "secret").read_text().strip().encode()
    for binary in files.names("binaries"):
        jobs.place.stored[binary] = binaries.read(files, binary)
    found = defaultdict(set)
    for context in filter(layout.context_of, catalog.contexts(files)):
        for record in catalog.find(files, context, secret).base.objects.values():
            if record.kind in (Kind.VALUE, Kind.BROADCAST):
                path = jobs.folder / "stored"
                path.write_bytes(
                    record.inline or files.read(f"{context}/{record.path}/{record.files[0].name}")
                )
                with jobs.place.process():
                    found[record.name].add(repr(read(path, jobs.find)))
    order = "Order(number={}, amount=Decimal('9.90'), day=datetime.date(2024, 2, 29))"
    assert order.format(2) in found["order"] <= {order.format(1), order.format(2)}
    assert found["shared"] == {"{'factor': 3}"}
    assert found["late"] == {"{'late': [1, 2.5, None]}"}
    assert "2" in found["count"]


class Array:
    """Has its memory pickled as arrays of numpy and pyarrow have."""

    def __init__(self, memory):
        self.memory = memoryview(memory)

    def __reduce__(self):
        return Array, (pickle.PickleBuffer(self.memory),)


@pytest.mark.parametrize("size", [0, 100, OUT_OF_BAND_SIZE - 1, OUT_OF_BAND_SIZE, 3 * OUT_OF_BAND_SIZE + 1])
def test_arrays_of_any_size_come_as_they_were_and_may_be_changed(tmp_path, size):
    data, path = random.Random(size).randbytes(size), tmp_path / "value"
    write([Array(bytearray(data)), "text", Array(bytearray(data[::-1]))], {}, path)
    for _ in range(2):
        first, text, second = read(path, lambda root, source: None)
        assert (bytes(first.memory), text, bytes(second.memory)) == (data, "text", data[::-1])
        first.memory[:3] = bytes(min(3, size))  # the next reader finds what was written


def test_a_process_keeps_no_value_whose_name_has_another_one(tmp_path):
    exchange = ValueExchange(None, tmp_path, None)
    old, new = (exchange.give(Counter([number])) for number in range(2))
    taken = [weakref.ref(exchange.take({**told, "name": name})) for told, name in ((old, "a"), (new, "b"))]
    (tmp_path / old["key"]).unlink()  # as the driver does when nobody uses it any more
    exchange.drop_old()
    assert [value() for value in taken] == [None, Counter([1])]


def test_saved_progress_leaves_no_file_when_its_job_has_read_it(tmp_path):
    exchange = ValueExchange(None, tmp_path, None)
    assert exchange.take({**exchange.give([1]), "name": ""}) == [1]
    assert not list(tmp_path.iterdir())


def test_a_value_may_name_the_package_that_job_processes_had_in_version_0_1_0(tmp_path):
    stored = b"cjobserver.driver.job_process.process\nKilled\n)R."
    (tmp_path / "value").write_bytes(struct.pack(">I", 2) + b"{}" + stored)
    assert type(read(tmp_path / "value", pytest.fail)) is Killed


def test_functions_of_all_shapes_are_read_back(tmp_path):
    def outer(step):
        def numbers():
            yield from (number * step for number in range(5)[:3])

        return numbers

    write([outer, outer(2)], {}, tmp_path / "value")
    made, closure = read(tmp_path / "value", pytest.fail)
    assert (list(made(3)()), list(closure())) == ([0, 3, 6], [0, 2, 4])


@pytest.mark.skipif(sys.version_info < (3, 13), reason="Python 3.11 and 3.12 begin their bytecode alike")
def test_a_function_of_an_older_python_is_refused_instead_of_crashing_the_job():
    with pytest.raises(pickle.UnpicklingError, match="function from another Python version"):
        read(FOLDER / "value_function_python_3_11", pytest.fail)


def test_a_function_is_read_only_by_the_python_version_that_stored_it(monkeypatch):
    sample = FOLDER / "value_function_python_3_14"
    if sys.version_info[:2] == (3, 14):
        assert read(sample, pytest.fail)["rest"]([1, 2, 3]) == [2, 3]
        monkeypatch.setattr("importlib.util.MAGIC_NUMBER", b"next")
    with pytest.raises(pickle.UnpicklingError, match="function from another Python version"):
        read(sample, pytest.fail)
