"""WebHDFS: a seal counts only if the NameNode itself says that the name was free; tokens are read from their file each time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import create_autospec

import psutil
import pytest

from checkpoint.errors import AlreadyExists, StoreFailure, StoreUnavailable
from checkpoint.sealing import seal
from checkpoint.stores import webhdfs
from checkpoint.stores.access import HdfsAccess
from checkpoint.stores.hdfs import HdfsFiles
from checkpoint.stores.webhdfs import WebHdfs
from tests.fakes.httpfs import Answer, Call, HttpFs

NO_NAMENODE = r"127\.0\.0\.1:\d+ is not a NameNode\. It appears to be an HttpFS server.* webhdfs\.namenodes"


class TestHttpFs:
    @pytest.fixture
    def server(self) -> Iterator[HttpFs]:
        server = HttpFs()
        with server.serving():
            yield server

    def test_it_is_refused_by_name_before_anything_is_written(self, server: HttpFs) -> None:
        files = HdfsFiles("hdfs://nn:8020/store", HdfsAccess((server.url,)))
        with pytest.raises(StoreUnavailable, match=NO_NAMENODE):
            files.write_new("c/marker/1", b"")
        assert server.files == {}

    def test_a_taken_name_never_counts_as_sealed(self, server: HttpFs) -> None:
        server.files["/store/c/manifest/1"] = b"another's"
        files = HdfsFiles("hdfs://nn:8020/store", HdfsAccess((server.url,)))
        with pytest.raises(StoreUnavailable, match=NO_NAMENODE):
            seal(files, "c/manifest/1", b"mine")
        assert server.files == {"/store/c/manifest/1": b"another's"}

    @pytest.mark.parametrize("taken", [True, False])
    def test_a_rename_that_went_to_it_after_a_namenode_took_the_bytes_is_no_success(
        self, server: HttpFs, taken: bool
    ) -> None:
        """As where it is one of several addresses, and the NameNode dies between the two calls."""
        server.files["/hidden"] = b"mine"
        if taken:
            server.files["/name"] = b"another's"
        with pytest.raises(StoreUnavailable, match=NO_NAMENODE):
            WebHdfs(HdfsAccess((server.url,))).rename("/hidden", "/name")
        assert server.files["/name"] == (b"another's" if taken else b"mine")


class MakesNoFolder(HttpFs):
    """It says "false", and not why."""

    def mkdirs(self, _: Call) -> Answer:
        return 200, {"boolean": False}


def test_a_folder_that_was_not_made_is_no_success() -> None:
    with (
        MakesNoFolder().serving() as url,
        pytest.raises(StoreUnavailable, match="failed to create the directory"),
    ):
        WebHdfs(HdfsAccess((url,))).make_folder("/store/c")


class SweptBeforeRemoval(WebHdfs):
    """The name is taken, and the hidden file is gone when it is to be removed."""

    def create(self, path: str, data: object, *, private: bool) -> None:
        pass

    def rename(self, source: str, target: str, *, overwrite: bool = False) -> None:
        raise AlreadyExists(target)

    def remove(self, path: str) -> bool:
        return False


def test_a_name_counts_as_taken_only_after_an_edit_of_our_own_which_a_removal_of_nothing_is_not() -> None:
    files = HdfsFiles("hdfs://nn:8020/store", HdfsAccess(("http://nn:9870",)), SweptBeforeRemoval)
    with pytest.raises(StoreUnavailable, match="the outcome of the write is unknown"):
        files.write_new("c/manifest/1", b"mine")


@pytest.mark.parametrize(("root", "private"), [("store", True), ("store/domain.sales", False)])
def test_the_acl_of_a_domains_store_is_neither_masked_nor_changed(root: str, private: bool) -> None:
    hdfs = create_autospec(WebHdfs, instance=True)
    files = HdfsFiles(f"hdfs://nn:8020/{root}", HdfsAccess(("http://nn:9870",)), lambda _: hdfs)
    files.write_new("c/manifest/1", b"mine")
    files.share("c/objects/a", "ann")
    assert (hdfs.create.call_args.kwargs, hdfs.permit.called) == ({"private": private}, private)


class NotesTokens(HttpFs):
    """Keeps the token of each call."""

    def __init__(self) -> None:
        super().__init__()
        self.tokens: list[str] = []

    def answer(self, call: Call) -> Answer:
        self.tokens.append(call.query["delegation"])
        return super().answer(call)


def test_a_token_that_was_written_anew_is_used_from_the_next_call_on(tmp_path: Path) -> None:
    file, server = tmp_path / "token", NotesTokens()
    file.write_text("first\n")
    with server.serving() as url:
        web = WebHdfs(HdfsAccess((url,), auth="token", token_file=file))
        web.remove("/a")
        file.write_text("second\n")
        web.remove("/a")
    assert server.tokens == ["first", "second"]


def test_an_error_never_shows_the_token(tmp_path: Path) -> None:
    """Errors of the store are in logs, and in `/healthz`, which asks nobody."""
    file = tmp_path / "token"
    file.write_text("hidden-token")
    with NotesTokens().serving() as url:
        web = WebHdfs(HdfsAccess((url,), auth="token", token_file=file))
    with pytest.raises(StoreUnavailable, match="no response from HDFS") as away:
        web.remove("/a")
    assert "hidden-token" not in str(away.value)


@pytest.mark.parametrize("damage", [Path.unlink, lambda file: file.write_text("")], ids=["gone", "empty"])
def test_without_its_token_a_call_says_which_file_lacks_it(
    tmp_path: Path, damage: Callable[[Path], object]
) -> None:
    file, server = tmp_path / "token", NotesTokens()
    file.write_text("first")
    with server.serving() as url:
        web = WebHdfs(HdfsAccess((url,), auth="token", token_file=file))
        damage(file)
        with pytest.raises(StoreUnavailable, match=str(file)) as refused:
            web.remove("/a")
    assert refused.value.trouble is StoreFailure.REFUSED
    assert server.tokens == []


def test_no_call_is_sent_on_a_connection_that_hadoop_may_just_be_closing_as_idle(monkeypatch) -> None:
    server, seconds, connections = HttpFs(), 0, []
    monkeypatch.setattr(webhdfs, "time", SimpleNamespace(monotonic=lambda: seconds))
    with server.serving() as url:
        calls = WebHdfs(HdfsAccess((url,)))
        for pause in (0, 1, 59, 1):
            seconds += pause
            calls.make_folder("/store")
            connections.append(server.connections)
    assert connections == [1, 1, 2, 2]


def test_an_error_that_is_still_referenced_keeps_no_expired_connection_open(monkeypatch) -> None:
    server, seconds, errors = HttpFs(), 0, []
    monkeypatch.setattr(webhdfs, "time", SimpleNamespace(monotonic=lambda: seconds))
    server.mkdirs = lambda _call: (
        403,
        {"RemoteException": {"exception": "SafeModeException", "message": ""}},
    )
    with server.serving() as url:
        calls = WebHdfs(HdfsAccess((url,)))
        for _ in range(5):
            seconds += 60
            with pytest.raises(StoreUnavailable, match="safe mode") as raised:
                calls.make_folder("/store")
            errors.append(raised.value)
        peers = [one.raddr for one in psutil.Process().net_connections() if one.raddr]
    assert [f"http://{peer.ip}:{peer.port}" for peer in peers].count(url) == 1


def test_a_call_succeeds_if_another_one_discards_its_pool_first(monkeypatch) -> None:
    server, seconds, made = HttpFs(), 0, []
    monkeypatch.setattr(webhdfs, "time", SimpleNamespace(monotonic=lambda: seconds))
    server.mkdirs = lambda call: made.append(call.path) or (200, {"boolean": True})

    def between_taking_the_pool_and_using_it(*_, **__):
        nonlocal seconds
        if not seconds:
            seconds = 60
            calls.make_folder("/other")

    monkeypatch.setattr(webhdfs._ExpiringConnections, "add_headers", between_taking_the_pool_and_using_it)
    with server.serving() as url:
        calls = WebHdfs(HdfsAccess((url,)))
        calls.make_folder("/store")
    assert made == ["/other", "/store"]
