"""The Spark session of one JDBC connection, and its state: what another driver needs to make the same session.

The state is read from the session, not collected from statements. So it does not grow with their number, a variable keeps its
value, and no write can be among what is repeated. It is JSON:

* ``version`` counts the changes. ``settings``: those that differ from a new session's. ``schema``: the parts of the current one.
* ``views``: temporary views with their texts. ``variables``: the default, type and value of each.
* ``made``: pairs of what cannot be read back (jars, functions, views of files) and the statement that made it, in their order.
* ``made_under``: for each of those, the ``settings`` and ``schema`` that its statement ran with. Older states lack this.
"""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import chain
from typing import Any

from py4j.protocol import Py4JJavaError
from pyspark.errors import PySparkException

from jobserver.driver.spark.root import MAJOR, Spark
from jobserver.job_process.statements import paths_in
from jobserver.model.sql_effects import Effect, effect_of

State = dict[str, Any]
SPARK_ERRORS = (PySparkException, Py4JJavaError)


class JdbcSession:
    """`java`: a new Java session; `catalog`: its `JdbcCatalog.java`. Statements may run at the same time."""

    def __init__(self, spark: Spark, java: Any, catalog: Any) -> None:
        self._spark = spark
        self.java = java
        self.catalog = catalog
        self._lock = threading.Lock()
        self._defaults = json.loads(catalog.held())[0]
        self._made: dict[str, str | None] = {}
        self._made_under: dict[str, State] = {}
        self._last = threading.local()  # `under`: the settings and schema of this thread's last statement
        self._identities: dict[str, int] = {}
        self.state: State = {}

    def sql(self, text: str) -> Any:
        """The Java DataFrame of a statement; a command has been carried out."""
        added = paths_in(text)
        self._spark.added.check(added)
        self._last.under = self._in_force() if effect_of(text) is Effect.STATE else {}
        frame = self.java.sql(text)
        self._spark.added.note(added)
        if added:
            with self._lock:
                self._record(f"file {', '.join(added)}", text)
        return frame

    def _in_force(self) -> State:
        settings, schema, *_ = json.loads(self.catalog.held())
        return {"settings": dict(settings.items() - self._defaults.items()), "schema": schema}

    def _record(self, what: str, text: str | None) -> None:
        self._made[what] = text
        self._made_under[what] = self._last.under if text else {}

    @contextlib.contextmanager
    def using(self, settings: Mapping[str, str]) -> Iterator[None]:
        """These settings hold in the block."""
        with contextlib.ExitStack() as stack:
            for key, value in settings.items():
                conf = self.java.conf()
                undo = (
                    partial(conf.set, key, conf.get(key)) if conf.contains(key) else partial(conf.unset, key)
                )
                conf.set(key, value)
                stack.callback(undo)
            yield

    def note(self, text: str) -> None:
        """Bring `state` up to date after this statement."""
        with self._lock:
            found = self._read(self.catalog.filledIn(text) if effect_of(text) is Effect.STATE else None)
            if any(self.state.get(key) != value for key, value in found.items()):
                self.state = {**found, "version": self.state["version"] + 1}

    def restore(self, state: State) -> list[str]:
        """Make the session as the state says. Returns what could not be made, each with the reason; that leaves the state."""
        lost = []
        for what, make in self._steps(state):
            try:
                make()
            except (*SPARK_ERRORS, ValueError) as error:
                reason = message_of(error).partition("\n")[0]
                lost.append(f"{what} ({reason})")
        self.state = {**self._read(None), "version": state["version"] + bool(lost)}
        return lost

    def _steps(self, state: State) -> Iterator[tuple[str, Callable[[], Any]]]:
        for key, value in state.get("settings", {}).items():
            yield f"setting {key}", partial(self.java.conf().set, key, value)
        if schema := state.get("schema"):
            yield f"schema {schema[-1]}", partial(self._use, schema)
        for name, (columns, text, properties) in state.get("views", {}).items():
            yield (
                f"view {name}",
                partial(self.catalog.restoreView, name, columns, text, [*chain(*properties.items())]),
            )
        for name, parts in state.get("variables", {}).items():
            yield f"variable {name}", partial(self._declare, name, *parts)
        for what, text in state.get("made", []):
            yield what, partial(self._repeat, text, state.get("made_under", {}).get(what))

    def _use(self, schema: list[str]) -> None:
        self.java.sql(f"USE {'.'.join(map(_quoted, schema))}")

    def _repeat(self, text: str | None, under: State | None) -> None:
        if text is None:
            raise ValueError("it was made by a statement that may not run twice")
        now = self._in_force()
        then = under or now
        try:
            self._switch(now, then)
            self.sql(text)
        finally:
            self._switch(self._in_force(), now)
        self._last.under = then
        self._read(text)

    def _switch(self, old: State, new: State) -> None:
        """Replace the session's settings and schema."""
        conf = self.java.conf()
        for key in old["settings"].keys() - new["settings"].keys():
            if key in self._defaults:
                conf.set(key, self._defaults[key])
            else:
                conf.unset(key)
        for key, value in new["settings"].items() - old["settings"].items():
            conf.set(key, value)
        if new["schema"] != old["schema"]:
            # the schema may have been dropped since, which matters only to a statement that reads from it
            with contextlib.suppress(*SPARK_ERRORS):
                self._use(new["schema"])

    def _declare(self, name: str, default: str, kind: str, value: str) -> None:
        """The default is not computed again: what it reads may be gone."""
        literal = self.catalog.unpacked(kind, value)
        self.java.sql(f"DECLARE {_quoted(name)} INT")
        variables = self._variable_map()
        blank = variables.apply(name)
        variables.update(name, blank.copy(blank.identifier(), default, literal))

    def _read(self, maker: str | None) -> State:
        """The state without its version. `maker`: the statement that has made whatever is new."""
        settings, schema, views, functions = json.loads(self.catalog.held())
        identities = {f"view {name}": view for name, view in views.items() if isinstance(view, int)}
        identities |= {f"function {name}": identity for name, identity in functions.items()}
        for what in self._identities.keys() - identities.keys():
            del self._made[what], self._made_under[what]
        for what, _ in identities.items() - self._identities.items():
            self._record(what, maker)
        self._identities = identities
        return {
            "settings": dict(settings.items() - self._defaults.items()),
            "schema": schema,
            "views": {name: view for name, view in views.items() if not isinstance(view, int)},
            "variables": dict(self._variables()) if MAJOR >= 4 else {},
            "made": [[what, text] for what, text in self._made.items()],
            "made_under": dict(self._made_under),
        }

    def _variables(self) -> Iterator[tuple[str, list[str]]]:
        pairs = self._variable_map().iterator()
        while pairs.hasNext():
            pair = pairs.next()
            value = json.loads(self.catalog.packed(pair._2().currentValue()))
            yield pair._1(), [pair._2().defaultValueSQL(), *value]

    def _variable_map(self) -> Any:
        manager = self.java.sessionState().catalogManager().tempVariableManager()
        field = manager.getClass().getDeclaredField("variables")
        field.setAccessible(True)
        return field.get(manager)


def message_of(error: Exception) -> str:
    """What Spark says of an error, without its plan and its stack."""
    if not isinstance(error, Py4JJavaError):
        return str(error).partition(";\n'")[0].partition("\n\nJVM stacktrace")[0].strip()
    return str(error.java_exception.getMessage() or error.java_exception.toString()).partition("\n\tat ")[0]


def _quoted(name: str) -> str:
    return f"`{name.replace('`', '``')}`"
