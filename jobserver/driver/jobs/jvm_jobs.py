"""JVM jobs: classes of uploaded jars that implement the `spark.jobserver` API, or have ``runJob(SparkSession, Map)``.

A job runs in a scope, the class loader of its jars (`spark/jar_scopes.py`). A kill interrupts the job's JVM thread.
"""

from __future__ import annotations

import json
import re
import threading
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from py4j.protocol import Py4JError
from pyspark.sql import DataFrame

from jobserver.driver.orders import JobFailed, RunOrder
from jobserver.driver.spark.root import Spark, note_jvm_thread
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.job_process.loading import LoadRefused
from jobserver.model import ErrorInfo, OutcomeKind
from jobserver.model.jar_contents import missing_class
from jobserver.pyspark_compat.lazy_session import LazySession
from jobserver.results.frames import Produced, rows_of

OUTPUT_INTERVAL = 0.25
"""How often the output of a running job is fetched from the JVM, in seconds."""
_VALUE = '{"value":'
_LINKAGE_ERROR = re.compile(
    r"java\.lang\.(NoClassDefFound|NoSuchMethod|NoSuchField|AbstractMethod|IncompatibleClassChange|UnsupportedClassVersion)Error"
)


@dataclass(frozen=True, slots=True)
class JvmCall:
    """The parameters of a JVM job's execution.

    * `jobs`, `scope`: the JVM's JvmJobs and JarScope objects. `session`: a Java session, or None to create one for the job.
    * `version_problem`: a version mismatch that may cause a linkage error. `result_limit`: the result's maximum characters.
    """

    jobs: Any
    scope: Any
    session: Any
    files: tuple[Path, ...]
    version_problem: str | None
    result_limit: int


class _SessionOfJob(LazySession):
    java: Any

    def _enter(self) -> Any:
        return self.java


class JvmJob:
    """A Scala or Java job as an `orders.RunnableJob`."""

    def __init__(self, order: RunOrder, attempt: RunningAttempt, call: JvmCall, spark: Spark) -> None:
        self._order = order
        self._attempt = attempt
        self._call = call
        self._spark = spark
        self._ended = threading.Event()
        self._copying = threading.Lock()

    def validate(self) -> list[str]:
        """Load the job's class, have it validate the input, and return the problems found. Raises LoadRefused or JobFailed."""
        order, attempt, call = self._order, self._attempt, self._call
        note_jvm_thread(self._spark, attempt, threading.get_ident())  # lets a kill interrupt the JVM thread
        attempt.after_result = self._finish
        threading.Thread(target=self._follow_output, name="jvm-job-output", daemon=True).start()
        response = call.jobs.validate(
            call.scope, call.session, order.ref.job_id, attempt.group, attempt.pool, order.main_class, order.config,
            call.result_limit,
        )  # fmt: skip
        if response.startswith('{"loading":'):
            raise self._refusal(json.loads(response)["loading"])
        value = json.loads(self._value(response))
        if value is None:
            return []
        return [str(text) for text in value] if isinstance(value, list) else [str(value)]

    def run(self) -> Produced:
        """Run the job in the JVM and return its result. Raises JobFailed, or Spark's errors for a returned Dataset."""
        response = self._call.jobs.run(self._attempt.group)
        if response != '{"frame":true}':
            return self._value(response)
        java = self._call.jobs.frame(self._attempt.group)
        session = _SessionOfJob(self._spark.root, self._spark.context)
        session.java = java.sparkSession()
        return rows_of(DataFrame(java, session), self._order.result_format, self._call.result_limit)

    def _follow_output(self) -> None:
        while not self._ended.wait(OUTPUT_INTERVAL):
            self._copy_output(self._call.jobs.output)

    def _finish(self) -> None:
        self._ended.set()
        self._copy_output(self._call.jobs.finish)

    def _copy_output(self, fetch: Any) -> None:
        with self._copying, suppress(Py4JError):  # if the JVM has exited, the driver exits too
            if output := fetch(self._attempt.group):
                self._attempt.write(bytes(output))

    def _value(self, response: str) -> str:
        """The JSON text of the value in a response. Raises JobFailed."""
        if response.startswith(_VALUE):
            return response[len(_VALUE) : -1]
        raise JobFailed(self._explained(json.loads(response)["error"]))

    def _refusal(self, response: dict[str, Any]) -> LoadRefused:
        name = self._order.main_class
        if response.get("missing") == "class":
            message = missing_class(self._call.files, [binary.name for binary in self._order.binaries], name)
            return LoadRefused(OutcomeKind.NOT_FOUND, message, "java.lang.ClassNotFoundException")
        if response.get("missing"):
            return LoadRefused(
                OutcomeKind.LOADING_FAILED,
                f"{name} is not a job: it implements none of the job traits of spark.jobserver, such as SparkJob or "
                "SparkSessionJob, and has neither a public runJob(SparkSession, java.util.Map) nor a static main method. "
                "Add one of these, or name another class",
            )
        error = self._explained(response["error"])
        message = f"loading {name} failed: {error.error_class}: {error.message}"
        return LoadRefused(OutcomeKind.LOADING_FAILED, message, error.error_class, error.stack)

    def _explained(self, error: dict[str, str]) -> ErrorInfo:
        """Converts a JVM error, and adds advice if it is a linkage error."""
        message = error["message"]
        if _LINKAGE_ERROR.fullmatch(error["class"]) and not message.startswith("Could not initialize"):
            advice = self._call.version_problem or (
                "a class that the job needs is missing or has another version. Bundle it in the jar or add its jar to "
                "`cp`, and compile against the jars that `jobserver classpath` prints"
            )
            message = f"{message}: {advice}"
        return ErrorInfo(message, error["class"], error["stack"])
