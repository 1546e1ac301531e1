"""With this folder in PYTHONPATH, Python's wall clock is five minutes ahead."""

import datetime
import time

AHEAD = 300.0
_time = time.time


class Ahead(datetime.datetime):
    @classmethod
    def now(cls, tz=None):
        return super().now(tz) + datetime.timedelta(seconds=AHEAD)


datetime.datetime = Ahead
time.time = lambda: _time() + AHEAD
