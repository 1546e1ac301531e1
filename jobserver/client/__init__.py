"""The Python client library.

Use `JobClient` in synchronous code and `jobserver.client.aio.AsyncJobClient` with asyncio. Both have the same
methods, and both try the next server if one does not respond.
"""

from jobserver.client.core import ARROW, PARQUET, Credentials, EndedJob, Refused, Token, Work
from jobserver.client.sync import JobClient
from jobserver.client.work import CSV

__all__ = ["ARROW", "CSV", "PARQUET", "Credentials", "EndedJob", "JobClient", "Refused", "Token", "Work"]
