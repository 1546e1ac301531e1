"""The exceptions that PEP 249 prescribes, and which of them a failure becomes.

Warning                      a statement ran, but a part of it had no effect
Error
├── InterfaceError           the connection is closed, or its session has ended
└── DatabaseError            any other failure of a statement
    ├── DataError            a value is invalid or out of range
    ├── IntegrityError       a row violates a constraint
    ├── InternalError        never raised
    ├── NotSupportedError    Spark lacks the feature
    ├── OperationalError     access was denied, a limit was reached, or the cluster failed; a write may have happened
    └── ProgrammingError     the statement or its parameters are invalid
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from jobserver.model.errors import CallerError, JobServerError


class Warning(UserWarning):
    """A statement ran, but a part of it had no effect."""


class Error(Exception):
    """The base class of the driver's errors."""


class InterfaceError(Error):
    """The connection can no longer be used."""


class DatabaseError(Error):
    """A statement failed."""


class DataError(DatabaseError):
    """A value is invalid or out of range."""


class IntegrityError(DatabaseError):
    """A row violates a constraint."""


class InternalError(DatabaseError):
    """Required by PEP 249, and never raised."""


class NotSupportedError(DatabaseError):
    """Spark lacks the feature."""


class OperationalError(DatabaseError):
    """The cause is not in the statement. A write may have happened."""


class ProgrammingError(DatabaseError):
    """The statement or its parameters are invalid."""


_BY_STATE = {"0A": NotSupportedError, "22": DataError, "23": IntegrityError, "42": ProgrammingError}


def job_error(details: Mapping[str, Any], default: type[DatabaseError] = DatabaseError) -> DatabaseError:
    """The exception for the error of a job."""
    message = str(details.get("message", "the statement was killed"))
    if re.search(r"\[\w+_(ASSERT|CONSTRAINT)_VIOLATION]", message):  # not all have a fitting SQLSTATE
        return IntegrityError(message)
    if "[TABLE_OR_VIEW_NOT_FOUND]" in message:  # dlt recognizes a missing table by these words
        return ProgrammingError(f"Table not found: {message}")
    if str(details.get("errorClass")).startswith("jobserver.Driver"):
        return OperationalError(message)
    state = details.get("sqlState") or "".join(re.findall(r"SQLSTATE: (\w+)", message))
    return _BY_STATE.get(state[:2], default)(message)


@contextmanager
def translated() -> Iterator[None]:
    """Converts the errors of `JobClient`."""
    try:
        yield
    except JobServerError as error:
        status = getattr(error, "status", error.http_status)
        if status == 409 and re.match(r"The SQL session \S+ has ended", error.message):
            raise InterfaceError(error.message) from error
        if isinstance(error, CallerError) and status == 400:
            raise job_error({"message": error.message}, ProgrammingError) from error
        raise OperationalError(error.message) from error
