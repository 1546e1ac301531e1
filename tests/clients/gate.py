"""A place in the code that a client sends at which it waits, so that a test can kill something while it runs."""

from tests.clients.cluster import PATIENCE


class Gate:
    """`code`: Python that notes its arrival, and waits until the test calls `open`."""

    def __init__(self, live, folder):
        self._live = live
        self._arrivals, self._open = folder / "arrivals", folder / "open"
        self._arrivals.touch()
        self.code = (
            "import os, time\n"
            f"os.truncate('{self._arrivals}', os.path.getsize('{self._arrivals}') + 1)\n"
            f"while not os.path.exists('{self._open}'): time.sleep(0.05)\n"
        )

    @property
    def arrivals(self):
        return self._arrivals.stat().st_size

    def reached(self, times=1):
        self._live.eventually(lambda: self.arrivals, lambda count: count >= times, PATIENCE)

    def open(self):
        self._open.touch()
