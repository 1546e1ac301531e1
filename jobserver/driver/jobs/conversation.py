"""A connection on which a job sends requests, and on which the driver calls back while it serves one."""

from __future__ import annotations

from typing import Any

from jobserver.driver.job_process.channel import Channel, Message


class BuildFailed(Exception):
    """The job's code raised an error while it built an object. `repr` is that of its error."""

    def __repr__(self) -> str:
        return str(self)


class Conversation:
    """The request `name` is served by the method `_name` of a subclass, which returns the fields of the response."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def _answer(self, message: Message) -> None:
        """Serves one request."""
        raise NotImplementedError

    def _respond(self, request: str, fields: Message) -> None:
        try:
            answer = getattr(self, f"_{request}")(**fields)
        except Exception as error:  # noqa: BLE001
            # Spark's failures and the checks of arguments have no common class: the job gets all of them
            own = isinstance(error, BuildFailed)
            self._channel.send(
                {"t": "error", "class": type(error).__name__, "message": str(error), "own": own}
            )
        else:
            self._channel.send({"t": "answer", **answer})

    def _asked_back(self, request: str, **fields: Any) -> Message:
        """Calls the job back, and serves the requests that it sends meanwhile. Raises BuildFailed."""
        self._channel.send({"t": request, **fields})
        while True:
            message, _ = self._channel.receive()
            if message["t"] == "done":
                return message
            if message["t"] == "raised":
                raise BuildFailed(message["text"])
            self._answer(message)
