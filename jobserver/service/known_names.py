"""Remembers which context and which binaries the names in submissions meant, to save a read of SQL for each job.

Most submissions name the same context and binary as the one before. The statement that inserts the job (`Metadata.insert_job`)
checks that nothing has changed since, so an outdated memory is noticed. A time to live would not do: the next job after an upload
would still run the old code.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence

from jobserver.model import ContextState, References
from jobserver.model.code_names import is_address
from jobserver.store.metadata import Metadata

MOST = 1024
"""Most combinations of names that are remembered; the one that was not used for longest is forgotten first."""

_Key = tuple[tuple[str, ...], str | None]


class KnownNames:
    """Remembers what names meant. For one event loop."""

    def __init__(self, store: Metadata) -> None:
        self._store = store
        self._known: OrderedDict[_Key, References] = OrderedDict()

    def guess(self, names: Sequence[str], context: str | None) -> References | None:
        """What `read` has found before. None when it has not, or when an insertion could not check it."""
        key = (tuple(names), context)
        known = self._known.get(key)
        if known is not None:
            self._known.move_to_end(key)
        return known

    def forget(self, names: Sequence[str], context: str | None) -> None:
        """To be called when the insertion refused the guess."""
        self._known.pop((tuple(names), context), None)

    async def read(self, names: Sequence[str], context: str | None) -> References:
        """Reads what the names mean now; see `Metadata.references`."""
        found = await self._store.references(names, context)
        if _can_be_confirmed(names, found):
            self._known[tuple(names), context] = found
            if len(self._known) > MOST:
                self._known.popitem(last=False)
        return found


def _can_be_confirmed(names: Sequence[str], found: References) -> bool:
    """Whether an insertion can check it: that takes one binary at most, and a context that runs.

    Code at an address is read again for each job, so there is nothing to save.
    """
    living = found.context is not None and found.context.state is ContextState.RUNNING
    return living and len(names) <= 1 and None not in found.binaries and not any(map(is_address, names))
