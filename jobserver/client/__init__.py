"""The client library: `JobClient` for ordinary code, `jobserver.client.aio.AsyncJobClient` for asyncio, with the same
methods.

Both know several servers and ask the next one when one does not answer. `core` decides that; they only send and wait.
"""

from jobserver.client.core import ARROW, PARQUET, Credentials, EndedJob, Refused, Token, Work
from jobserver.client.sync import JobClient

__all__ = ["ARROW", "PARQUET", "Credentials", "EndedJob", "JobClient", "Refused", "Token", "Work"]
