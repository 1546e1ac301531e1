"""The origin of a named object: the text in its manifest record that describes how to rebuild it. Pure.

A recipe is the job that created the object: its class, the digests of its uploads, and its configuration. A source is the files
that a DataFrame reads without transformation. This release cannot rebuild an object whose origin is too new for it to parse.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from jobserver.model import BinaryType

RECIPE_LIMIT = 64 * 1024
"""The maximum length of a recipe, in characters. Recipes are part of the manifest, which every takeover reads."""
FALLBACK_RECIPE_LIMIT = 4 * 1024
"""The maximum length of a materialized object's recipe. Such a recipe is stored only so that damaged data can be rebuilt."""
JVM_FORMAT = 1
"""The version of the file format of JVM objects that this release writes and reads (`StoredObject.scala`)."""


@dataclass(frozen=True, slots=True)
class Upload:
    """Identifies an uploaded binary of the job that created the object."""

    name: str
    type: BinaryType
    digest: str


@dataclass(frozen=True, slots=True)
class Recipe:
    """Describes the job that created an object, so that the job can be rerun. `config` is the job's configuration as JSON."""

    main_class: str
    uploads: tuple[Upload, ...]
    config: str


@dataclass(frozen=True, slots=True)
class Source:
    """Describes the files from which a DataFrame was read without any transformation. The schema is in the manifest record.

    `listing` is a digest of the files' names, sizes and times. `settings` come from `build_settings.for_source`.
    """

    format: str
    paths: tuple[str, ...]
    options: Mapping[str, str] = field(default_factory=dict)
    listing: str = ""
    settings: Mapping[str, str | None] = field(default_factory=dict)

    @property
    def local(self) -> bool:
        """Whether the source includes local files, which other machines may not have."""
        return any(path.startswith(("file:", "/")) for path in self.paths)


@dataclass(frozen=True, slots=True)
class JvmOrigin:
    """Describes how to load an object of a Scala or Java job: its file format version, its wrapper class and the job's jars."""

    format: int
    wrapper: str
    jars: tuple[Upload, ...]


@dataclass(frozen=True, slots=True)
class Origin:
    """How an object was created. `rebuilt` means that its data was recomputed, and may differ from the lost data.

    `changed_at` is when its value or its rows last changed, in Unix seconds. Release 0.2.0 does not store it, and ignores it.
    `current_since` has a lineage, and the time from which that has had these rows (`timeline.py`).
    `level_chosen` tells a job's choice of the default storage level from no choice. Releases up to 0.5.0 ignore both.
    """

    recipe: Recipe | None = None
    source: Source | None = None
    rebuilt: bool = False
    jvm: JvmOrigin | None = None
    changed_at: float | None = None
    level_chosen: bool = False
    current_since: tuple[str, float] | None = None

    def text(self) -> str | None:
        """The JSON text for the manifest, or None if the origin is empty."""
        plain: dict[str, Any] = {}
        if self.recipe is not None:
            uploads = [[one.name, one.type.value, one.digest] for one in self.recipe.uploads]
            plain["recipe"] = {
                "main": self.recipe.main_class,
                "uploads": uploads,
                "config": self.recipe.config,
            }
        if self.source is not None:
            plain["source"] = {
                "format": self.source.format,
                "paths": list(self.source.paths),
                "options": dict(self.source.options),
                "listing": self.source.listing,
            }
            if self.source.settings:
                plain["source"]["settings"] = dict(self.source.settings)
        if self.jvm is not None:
            jars = [[one.name, one.digest] for one in self.jvm.jars]
            plain["jvm"] = {"format": self.jvm.format, "class": self.jvm.wrapper, "jars": jars}
        if self.rebuilt:
            plain["rebuilt"] = True
        if self.level_chosen:
            plain["level_chosen"] = True
        if self.changed_at is not None:
            plain["changed_at"] = round(self.changed_at, 3)
        if self.current_since is not None:
            plain["current_since"] = [self.current_since[0], round(self.current_since[1], 3)]
        return json.dumps(plain, separators=(",", ":"), sort_keys=True) if plain else None


def origin_for(strategy: str, recipe: Recipe | None, source: Source | None, rebuilt: bool) -> Origin:
    """The origin to store in the manifest. Raises ValueError if a required recipe is missing or too large."""
    if strategy == "source":
        return Origin(source=source, rebuilt=rebuilt)
    if strategy != "recipe":
        short = recipe is not None and len(Origin(recipe).text() or "") <= FALLBACK_RECIPE_LIMIT
        # The rows are stored, so the source is needed only for a refresh.
        return Origin(recipe if short and strategy == "materialize" else None, source, rebuilt)
    if recipe is None:
        raise ValueError(
            "strategy 'recipe' is available only for objects that an uploaded Python job creates"
        )
    size = len(Origin(recipe).text() or "")
    if size > RECIPE_LIMIT:
        raise ValueError(
            f"strategy 'recipe' stores the job's configuration, which is limited to {RECIPE_LIMIT} characters "
            f"but has {size}; use 'materialize' instead"
        )
    return Origin(recipe, rebuilt=rebuilt)


def origin_of(text: str | None) -> Origin:
    """The origin that a record's text describes; an empty one if the text is missing or cannot be read."""
    if text is None:
        return Origin()
    try:
        plain = json.loads(text)
        recipe, source = plain.get("recipe"), plain.get("source")
        return Origin(
            None if recipe is None else _recipe(recipe),
            None if source is None else _source(source),
            bool(plain.get("rebuilt")),
            _jvm(plain["jvm"]) if "jvm" in plain else None,
            plain.get("changed_at"),
            bool(plain.get("level_chosen")),
            tuple(plain.get("current_since", ())) or None,
        )
    except (AttributeError, KeyError, TypeError, ValueError):
        return Origin()


def _recipe(plain: Mapping[str, Any]) -> Recipe:
    uploads = tuple(Upload(name, BinaryType(kind), digest) for name, kind, digest in plain["uploads"])
    return Recipe(plain["main"], uploads, plain["config"])


def _jvm(plain: Mapping[str, Any]) -> JvmOrigin:
    jars = tuple(Upload(name, BinaryType.JAR, digest) for name, digest in plain["jars"])
    return JvmOrigin(plain["format"], plain["class"], jars)


def _source(plain: Mapping[str, Any]) -> Source:
    settings = dict(plain.get("settings", {}))
    return Source(plain["format"], tuple(plain["paths"]), dict(plain["options"]), plain["listing"], settings)
