"""Copies the retained checkpoint of a terminated context to a new context. The copy is independent of the original.

The copy is written as manifest 0-0 of the new context. That name sorts before the manifests of all real epochs, so the first
epoch starts from the copy. The catalog is copied too, and so are the offsets and state of the streams that may write
the copied data. Jobs and sessions are not. Any server that owns the new context can retry any step, because every attempt gives
each file the same content.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import count

from checkpoint import layout
from checkpoint.base import Base, load, newest_good
from checkpoint.contents import Contents, full_manifest
from checkpoint.data import segment_files
from checkpoint.epoch import list_manifests
from checkpoint.errors import AlreadyExists, Corrupt, Damaged, Missing, UnknownFormat
from checkpoint.files import FileStore
from checkpoint.keys import Secret
from checkpoint.manifest import FileEntry, NamedObject, encode
from checkpoint.records import DataSegment, Definition, Position
from checkpoint.relocation import UNUSABLE_OFFSETS, FormerFolder, relocate
from checkpoint.row_numbers import copied
from checkpoint.sealing import persist, seal
from checkpoint.transplant_catalog import copy_catalog, has_tables


@dataclass(frozen=True, slots=True)
class Source:
    """A context and one of its manifests. If `manifest` is None, the newest is used."""

    context_id: str
    manifest: str | None = None


def source_of(text: str) -> Source:
    """Parses `<context-id>` or `<context-id>/<manifest>`. Raises ValueError."""
    context_id, slash, manifest = text.partition("/")
    if not context_id or (slash and layout.parse_pair(manifest) is None):
        raise ValueError(f"invalid value {text!r}; expected <context-id> or <context-id>/<manifest>")
    return Source(context_id, manifest or None)


def load_source(files: FileStore, source: Source, secret: Secret) -> Base:
    """Loads the state that the new context will start with.

    Raises Damaged if the chosen manifest (by default the newest) is damaged, and Missing if there is no manifest.
    """
    names = list_manifests(files, source.context_id)
    if not names:
        raise Missing(f"no checkpoint found for context {source.context_id}")
    if source.manifest is not None:
        return load(files, source.context_id, source.manifest, secret)
    base = newest_good(files, source.context_id, names, secret)
    for report in base.damaged:
        older = f"to skip it, specify an older manifest, such as {source.context_id}/{base.name}"
        raise Damaged("manifest", report.manifest, f"{report.why}; {older}")
    return base


def transplant(
    files: FileStore, source: Source, target: str, secret: Secret, spark_user: str | None = None
) -> None:
    """Copies the source's data to the context `target`, unless it already has a manifest. Raises Missing or Damaged."""
    if list_manifests(files, target):
        return
    base = load_source(files, source, secret)
    # The cleanup needs IDs that are unique across objects. These also avoid those of a copy that release 0.3.0 began.
    unused = count(1 + sum(1 + len(item.segments) for item in base.objects.values()))
    names = (layout.version(0, number) for number in unused)
    objects = {
        name: _moved(files, source.context_id, base.objects[name], target, number, names)
        for number, name in enumerate(sorted(base.objects), start=1)
    }
    for name, item in objects.items():
        if item.definition is not None:
            objects[name] = replace(
                item, definition=_moved_definition(item.definition, base.objects, objects)
            )
    feeding = {batch.location for item in objects.values() for batch in item.batches}
    for location in sorted(feeding):
        if layout.is_streaming(location):
            _copy_stream(
                files, layout.in_context(source.context_id, location), layout.in_context(target, location)
            )
    # Table files have no versions, so only the newest catalog describes them, whichever manifest was chosen.
    newest = base
    with suppress(Damaged, UnknownFormat):
        newest = newest_good(files, source.context_id, list_manifests(files, source.context_id), secret)
    progress, renamed = copy_catalog(files, source.context_id, target, newest.progress, names)
    if has_tables(files, target, progress):
        is_newest = dict(base.objects) == dict(newest.objects)
        _copy_other_streams(files, source.context_id, target, feeding, is_newest=is_newest)
    former = FormerFolder(source.context_id, files.url(layout.component(source.context_id)), renamed)
    contents = relocate(files, target, Contents(objects, progress), former, spark_user)
    manifest = full_manifest(target, 0, 0, None, contents)
    with suppress(AlreadyExists):  # another server has already written the same manifest
        seal(files, layout.manifest_path(target, manifest.name), encode(manifest, secret))


def _moved(
    files: FileStore, source: str, item: NamedObject, target: str, number: int, names: Iterator[str]
) -> NamedObject:
    """Copies a named object to the target context. The copy's version is in epoch 0, so no later version can collide with it."""
    version = layout.version(0, number)
    if item.path is None:
        segments = tuple(
            _moved_segment(files, source, item, one, target, next(names)) for one in item.segments
        )
        return copied(
            item, replace(item, version=version, segments=segments, ancestors=(), lineage="", linear_since="")
        )
    path = layout.object_path(item.name, version)
    for entry in item.files:
        origin = f"{layout.in_context(source, item.path)}/{entry.name}"
        _copy(files, origin, f"{layout.in_context(target, path)}/{entry.name}", item, entry)
    return copied(item, replace(item, version=version, path=path, lineage=""))


def _moved_definition(
    definition: Definition, before: Mapping[str, NamedObject], after: Mapping[str, NamedObject]
) -> Definition:
    """Translates a view's positions to the lineages of the copied sources, so that the view is not recomputed."""
    positions = {
        name: Position(after[name].lineage_id, position.rows)
        if name in before and before[name].lineage_id == position.lineage
        else Position("")
        for name, position in definition.positions.items()
    }
    return replace(definition, positions=positions)


def _moved_segment(
    files: FileStore, source: str, item: NamedObject, segment: DataSegment, target: str, new_id: str
) -> DataSegment:
    origin = layout.in_context(source, segment.path_in(item.name))
    place = layout.in_context(target, layout.object_path(item.name, new_id))
    for entry in segment_files(files, source, item, segment, item.version):
        _copy(files, f"{origin}/{entry.name}", f"{place}/{entry.name}", item, entry)
    return replace(segment, id=new_id, home="")


def _copy_other_streams(
    files: FileStore, source: str, target: str, copied: set[str], *, is_newest: bool
) -> None:
    """Copies the streams whose output is unknown. Any of them may write a table, and would repeat its rows without offsets.

    They may also write named objects, so no offsets are safe if those are older than the tables.
    """
    for name in persist(partial(files.names, layout.in_context(source, "streaming"))):
        if (location := f"streaming/{name}") not in copied:
            place = layout.in_context(target, location)
            if not (is_newest and _copy_stream(files, layout.in_context(source, location), place)):
                seal(files, f"{place}/{UNUSABLE_OFFSETS}", b"")


def _copy_stream(files: FileStore, origin: str, place: str) -> bool:
    """Copies Spark's checkpoint of a stream. Returns whether the copy is complete.

    The file with the streaming query's ID is copied last, so the copy lacks that ID if any source file is missing or corrupt. In
    that case the DataFrame is still restored, but the driver refuses to start the stream.
    """
    with suppress(Missing, Corrupt):
        for name in sorted(persist(lambda: files.seal_tree(origin)), key=lambda name: name == "metadata"):
            with suppress(AlreadyExists):
                persist(partial(files.copy, f"{origin}/{name}", f"{place}/{name}"))
        return True
    return False


def _copy(files: FileStore, origin: str, place: str, item: NamedObject, entry: FileEntry) -> None:
    try:
        size = persist(lambda: files.size(origin))
        if size != entry.size:
            why = f"its file {entry.name} has {size} bytes instead of {entry.size}"
            raise Damaged(item.name, item.version, why)
        with suppress(AlreadyExists):
            persist(lambda: files.copy(origin, place))
    except (Missing, Corrupt) as error:
        raise Damaged(item.name, item.version, str(error)) from error
