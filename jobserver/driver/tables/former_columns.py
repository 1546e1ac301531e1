"""Lets a stream keep writing to a table whose columns were renamed or dropped (`TableDetails.former_columns`). Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace

from checkpoint.records import NamedObject, TableDetails
from jobserver.driver.storage import columns


def current_names(table: NamedObject, given: Sequence[str], *, adds: bool = False) -> list[str | None]:
    """The table's name for each of a stream's columns, or None if it was dropped. A name that is in use again is kept.

    So is that of a dropped column, if the stream `adds` new columns.
    """
    former = table.table.former_columns if table.table else {}
    kept = _names(table) | {name for name, now in former.items() if adds and now is None}
    moved = {name: former[name.lower()] for name in given if name.lower() in former.keys() - kept}
    taken = {name.lower() for name in moved.values() if name and former.get(name.lower(), name) is None}
    return [moved.get(name, None if name.lower() in taken else name) for name in given]


def noted(old: NamedObject, new: NamedObject, renamed: Mapping[str, str]) -> NamedObject:
    """Adds the names that an alteration has removed to `new`. Raises ValueError if the table's streams could not follow."""
    details = new.table or TableDetails("default", "{}")
    for name, new_name in renamed.items():
        other = details.former_columns.get(new_name.lower()) or name
        if (old.batches or old.definition) and other.lower() != name.lower():
            raise ValueError(
                f"streams into {old.name} may still use the name {new_name} for the column {other}; choose another name"
            )
    before, after = (columns.nested_fields(each.schema or "") for each in (old, new))
    if old.definition and any(fields - after.get(name, fields) for name, fields in before.items()):
        raise ValueError(f"the nested fields of the streaming table {old.name} cannot be renamed or dropped")
    gone: dict[str, str | None] = dict.fromkeys(_names(old) - _names(new))
    gone |= {name.lower(): new_name for name, new_name in renamed.items()}
    earlier = {name: now and gone.get(now.lower(), now) for name, now in details.former_columns.items()}
    return replace(new, table=replace(details, former_columns=earlier | gone)) if gone else new


def _names(table: NamedObject) -> set[str]:
    return {field["name"].lower() for field in json.loads(table.schema or "")["fields"]}
