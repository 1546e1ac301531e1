"""JVM jobs: classes of uploaded jars with ``runJob(SparkSession, Map)``, and optionally `validate` with the same parameters.

Each job runs in a session of its own that knows the classes of its jars (`jar_sessions.py`). So two versions of a class can be
used at the same time, and a job's views end with it. One thread of the JVM runs a job thread's calls; a kill interrupts it.
"""

from __future__ import annotations

import json
import logging
import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any

from py4j.protocol import Py4JError

from jobserver.driver.code.uploads import DriverBinary, Stored, nothing_stored, read_binary
from jobserver.driver.job_process.loading import LoadRefused
from jobserver.driver.jobs.orders import JobFailed
from jobserver.driver.spark.jar_sessions import JarSessions, JavaSession
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.sessions import JobSession
from jobserver.driver.spark.shipping import tell_of_many_versions
from jobserver.model import BinaryType, ErrorInfo, OutcomeKind

log = logging.getLogger(__name__)

SHARED_VIEWS = 64
"""With at most so many named objects, JVM jobs see all named DataFrames; with more, only those listed in `named-objects`."""
_SIGNATURE = "runJob(org.apache.spark.sql.SparkSession, java.util.Map)"
_VALUE = '{"value":'

FindFrame = Callable[[str], tuple[str, Any] | None]
"""Returns the version and the DataFrame of a named object, by its name in lower case."""


@dataclass(frozen=True, slots=True)
class JvmCall:
    """What to call: the class, the configuration as JSON text, and the most characters that the result may have."""

    main_class: str
    config: str
    result_limit: int


class Jars:
    """The jars that this driver has loaded, and the named DataFrames that their jobs see.

    * `names`: all named objects, sorted, each with whether it is there without running a recipe.
    * `versions`: so many sets of jars, the last used ones, keep their classes loaded. Classes of others are unloaded when no job
      uses them any more.
    """

    def __init__(
        self,
        spark: Spark,
        folder: Path,
        names: Callable[[], Mapping[str, bool]],
        find: FindFrame,
        stored: Stored = nothing_stored,
        versions: int = 16,
    ) -> None:
        self._spark = spark
        self._versions = versions
        self._stored = stored
        self._folder = folder
        self._names = names
        self._find = find
        self._lock = threading.Lock()
        self._sessions = JarSessions(spark)
        self._known: dict[tuple[str, ...], Any] = {}
        self._loaders: OrderedDict[tuple[str, ...], Any] = OrderedDict()
        self._views: dict[str, str] = {}
        self._calls: Any = None

    def session(self, binaries: Sequence[DriverBinary]) -> JavaSession:
        """A new session that knows the classes of these jars. Raises LoadRefused."""
        if any(binary.type is not BinaryType.JAR for binary in binaries):
            raise LoadRefused(OutcomeKind.WRONG_TYPE, "one job cannot be made of jars and Python packages")
        key = tuple(binary.digest for binary in binaries)
        with self._lock:
            if key not in self._known:
                self._known[key] = self._made_known(key, binaries)
                tell_of_many_versions(len(self._known))
            scope = self._known[key]
            self._keep_loader(key, scope)
        return self._sessions.of_job(scope)

    def _keep_loader(self, key: tuple[str, ...], scope: Any) -> None:
        """Keep the class loaders of the last used jars.

        A JarScope alone does not keep its class loader, because that keeps all classes with the values of their static fields.
        """
        if key not in self._loaders:
            self._loaders[key] = scope.classloader()
        self._loaders.move_to_end(key)
        while len(self._loaders) > self._versions:
            self._sessions.let_go(self._loaders.popitem(last=False)[1])

    def calls(self, session: JobSession, scope: Any, call: JvmCall) -> Any:
        """The Java object through which one job is called (`java_source/JobCalls.java`)."""
        with self._lock:
            if self._calls is None:
                self._calls = self._sessions.using_scopes("JobCalls")
        return self._sessions.new(self._calls, session._jsparkSession, scope, call.config, call.result_limit)

    @property
    def views(self) -> list[str]:
        """The global views that `share_views` has made."""
        return list(self._views)

    def share_views(self, wanted: Iterable[str]) -> None:
        """Make named DataFrames global temporary views: ``global_temp.<name>``. `wanted`: names that the job asks for.

        Raises the error of a DataFrame that is wanted and cannot be read; others are left out.
        """
        known, asked = self._names(), set(wanted)
        few = len(known) <= SHARED_VIEWS
        for name, ready in known.items():
            if name in asked or (few and ready):
                self._share(name, needed=name in asked)
        for gone in set(self._views) - set(known):
            self._drop(gone)

    def _share(self, name: str, *, needed: bool) -> None:
        try:
            found = self._find(name.lower())
            if found is not None and self._views.get(name) != found[0]:
                found[1]._jdf.createOrReplaceGlobalTempView(f"`{name.replace('`', '``')}`")
                self._views[name] = found[0]
        except Exception as error:
            # damaged data, an unavailable store, a running build, Spark's own failures: they have no common class
            if needed:
                raise
            log.warning("JVM jobs cannot see named object %r now: %s", name, error)
            self._drop(name)

    def _drop(self, name: str) -> None:
        """Remove a view: jobs must not take an older version for the one that cannot be read."""
        if self._views.pop(name, None) is not None:
            self._spark.root.catalog.dropGlobalTempView(name)

    def _made_known(self, key: tuple[str, ...], binaries: Sequence[DriverBinary]) -> Any:
        self._folder.mkdir(parents=True, exist_ok=True)
        paths = [self._folder / f"{binary.digest}.jar" for binary in binaries]
        for binary, path in zip(binaries, paths, strict=True):
            path.write_bytes(read_binary(binary, self._stored))
        try:
            return self._sessions.knowing(sha256("-".join(key).encode()).hexdigest(), paths)
        except Py4JError as error:
            names = ", ".join(binary.name for binary in binaries)
            message = f"not all of {names} are jars that can be loaded: {error}"
            raise LoadRefused(OutcomeKind.LOADING_FAILED, message) from error


class JvmJob:
    """See `orders.RunnableJob`. The constructor loads the job's class, and raises LoadRefused."""

    def __init__(self, jars: Jars, session: JobSession, scope: Any, call: JvmCall) -> None:
        wanted = json.loads(call.config).get("named-objects")
        names = wanted if isinstance(wanted, list) else []
        jars.share_views([name for name in names if isinstance(name, str)])
        self._calls = jars.calls(session, scope, call)
        answer = json.loads(self._calls.load(call.main_class))
        if answer.get("missing") == "class":
            raise LoadRefused(
                OutcomeKind.NOT_FOUND, f"there is no class {call.main_class} in the jars of the job"
            )
        if answer.get("missing"):
            raise LoadRefused(
                OutcomeKind.LOADING_FAILED,
                f"{call.main_class} has no public method {_SIGNATURE}: it is no job",
            )
        if "error" in answer:
            error = _error(answer["error"])
            message = f"loading {call.main_class} failed: {error.error_class}: {error.message}"
            raise LoadRefused(OutcomeKind.LOADING_FAILED, message, error.error_class, error.stack)

    def validate(self) -> list[str]:
        """See `orders.RunnableJob`. The Java method answers null, a text, or a list of texts."""
        value = json.loads(_value(self._calls.validate()))
        if value is None:
            return []
        return [str(text) for text in value] if isinstance(value, list) else [str(value)]

    def run(self) -> str:
        """See `orders.RunnableJob`. Raises JobFailed."""
        return _value(self._calls.run())


def _value(answer: str) -> str:
    """The JSON text of the value in an answer. Raises JobFailed."""
    if answer.startswith(_VALUE):
        return answer[len(_VALUE) : -1]
    raise JobFailed(_error(json.loads(answer)["error"]))


def _error(told: dict[str, str]) -> ErrorInfo:
    return ErrorInfo(told["message"], told["class"], told["stack"])
