"""Streaming tables store each line of nginx's logs once, however logrotate rotates them."""

import contextlib
import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tests.sources.context import context
from tests.sources.nginx import ROTATIONS, nginx

FOLDERS = {site: f"{site}/old" if "olddir old" in lines else site for site, lines in ROTATIONS.items()}
FOLDERS["with_subfolder"] = "dated_compressed"
"""The folder of each table. The last one has both the current log and its `olddir`."""
FROM_TEXT = "regexp_extract(value, '[?](n=[0-9]+) ') AS query"
ALL_ROWS = " UNION ALL ".join(f"SELECT '{table}', query FROM {table}" for table in FOLDERS)


@contextlib.contextmanager
def traffic(server, numbers):
    """Omits `copytruncate`, which itself destroys the lines that are written between its two steps."""
    stop = threading.Event()

    def send():
        while not stop.wait(0.01):
            for site in ROTATIONS.keys() - {"truncated"}:
                server.request(site, next(numbers))

    with ThreadPoolExecutor(1) as background:
        sending = background.submit(send)
        try:
            yield
        finally:
            stop.set()
        sending.result()


def test_each_logged_request_is_stored_once_through_rotations_and_driver_kills(tmp_path):
    numbers = itertools.count()
    with nginx(tmp_path / "nginx") as server, context(tmp_path / "cluster", {}) as live:

        def serve():
            for _, site in itertools.product(range(50), ROTATIONS):
                server.request(site, next(numbers))

        def rotate():
            serve()
            with traffic(server, numbers):
                server.rotate()
            serve()

        def missing():
            logged = Counter(
                (table, one) for table, folder in FOLDERS.items() for one in server.logged(folder)
            )
            stored = Counter(map(tuple, live.sql(ALL_ROWS)))
            assert not Counter(table for table, _ in stored - logged), "these tables have too many rows"
            return Counter(table for table, _ in logged - stored)

        def catch_up():
            live.until(missing, lambda counts: not counts)

        serve()
        for table, folder in FOLDERS.items():
            # Files are followed in the same way for both formats.
            form, column = ("access_log", "query") if table == "compressed" else ("text", FROM_TEXT)
            source = f"read_files('{server.folder / folder}', format => '{form}')"
            live.sql(f"CREATE STREAMING TABLE {table} AS SELECT {column} FROM STREAM {source}")
        catch_up()
        for _ in range(2):
            rotate()
            catch_up()

        rotate()
        rotate()
        live.kill_driver()
        catch_up()

        serve()
        with live.down():
            for _ in range(3):
                rotate()
        catch_up()
        rotate()
        catch_up()

        assert sum(len(server.logged(site)) for site in ROTATIONS) == next(numbers)
        clean = {"lost": 0, "ambiguous": 0, "malformed": 0, "rescued": 0, "unreadBytes": 0, "messages": []}
        streams = live.until(
            live.streams, lambda all_: {one["problems"]["unreadBytes"] for one in all_.values()} == {0}
        )
        assert {name: one["problems"] for name, one in streams.items()} == dict.fromkeys(FOLDERS, clean)
        assert not missing()
