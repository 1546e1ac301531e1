"""Builds the command line and environment of the driver's JVM, and the key of its class-data archive. Has no side effects.

The JVM runs SparkSubmit directly, because Spark's shell scripts and launcher JVM would add one second to the startup.
"""

from __future__ import annotations

import hashlib
import importlib.util
import os
import re
import shutil
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from jobserver.driver import s3a
from jobserver.driver.config import BrokenConfig, DriverConfig, is_small
from jobserver.driver.jvm import bytecode_patches, gc_log, kerberos
from jobserver.jars.image_archive import ImageArchive
from jobserver.model.contexts.launch_spec import java_options
from jobserver.model.contexts.settings import CLASS_PATH, CLASS_PATH_LAST, DEFAULT_CLASS_PATH

_OPENED = (
    "java.base/java.lang",
    "java.base/java.lang.invoke",
    "java.base/java.lang.reflect",
    "java.base/java.io",
    "java.base/java.net",
    "java.base/java.nio",
    "java.base/java.util",
    "java.base/java.util.concurrent",
    "java.base/java.util.concurrent.atomic",
    "java.base/jdk.internal.ref",
    "java.base/sun.nio.ch",
    "java.base/sun.nio.cs",
    "java.base/sun.security.action",
    "java.base/sun.util.calendar",
    "java.security.jgss/sun.security.krb5",
)
"""The packages for `--add-opens`, as in Spark's JavaModuleOptions. We omit Java's vector module, which small runtimes lack."""
_SPARK_OPTIONS = (
    "--enable-native-access=ALL-UNNAMED",
    "--sun-misc-unsafe-memory-access=allow",  # on Java 25, Arrow fails without it
    "-Dio.netty.tryReflectionSetAccessible=true",
    "-Djdk.reflect.useDirectMethodHandle=false",
)
"""Further options of JavaModuleOptions. An older Java ignores those that it does not know."""

_HADOOP = ("HADOOP_CONF_DIR", "YARN_CONF_DIR", "SPARK_DIST_CLASSPATH")
"""The variables whose paths Spark's launcher appends to the class path."""

CLASSES = "-XX:MetaspaceSize=128m"
"""The JVM does not pause to unload classes until its class metadata reaches 128 MB. A typical driver has 60 MB of it.

Java's default causes three early pauses of at least 100 ms each. A full garbage collection still unloads unused classes.
"""
CONTENT = 2
"""A version number for what `make_archive.py` puts into a class-data archive. It is part of `archive_key`."""
HASH_SEED = "0"
"""PYTHONHASHSEED, as spark-submit sets it. It is fixed so that a job and its tasks hash a key to the same partition."""
_DRIVER = ("pyspark-shell",)
_PATCHING_MAIN = "jobserver.PatchedContext"
"""A driver's main class, which patches SparkContext and then runs SparkSubmit. See `bytecode_patches.py`."""
_WRITES_ARCHIVE = "-XX:ArchiveClassesAtExit"
_SERIAL = "-XX:+UseSerialGC"
_COLLECTOR = re.compile(r"-XX:\+Use(G1|Parallel|Z|Shenandoah|Epsilon)GC")
QUIET_ARCHIVE_OPTIONS = ("-Xshare:auto", "-Xlog:disable", "-Xlog:all=error:stderr")
"""Options that make the JVM silently ignore an incompatible class-data archive, and keep its warnings off stdout."""


@dataclass(frozen=True, slots=True)
class Java:
    """The locations of Java and Spark on this machine, with Hadoop's class path entries and the JVM options for Kerberos."""

    executable: Path
    home: Path
    spark_home: Path
    hadoop: tuple[str, ...] = ()
    kerberos: tuple[str, ...] = ()
    image_archive: ImageArchive | None = None  # None unless the driver uses the class archive of its image

    @property
    def jars(self) -> Path:
        return self.spark_home / "jars"

    @property
    def base_archive(self) -> Path | None:
        """The class-data archive that ships with Java, which our archive extends. None if this Java runtime has no archive."""
        path = self.home / "lib" / "server" / "classes.jsa"
        return path if path.exists() else None


def find_java(config: DriverConfig) -> Java:
    """Find the Java and the Spark to use. Raises BrokenConfig."""
    found = shutil.which(config.java_executable)
    if found is None:
        raise BrokenConfig(f"Java executable {config.java_executable!r} was not found")
    spec = importlib.util.find_spec("pyspark")
    if spec is None or spec.origin is None:
        raise BrokenConfig("pyspark is not installed")
    executable = Path(found).resolve()
    hadoop = [part for name in _HADOOP for part in os.environ.get(name, "").split(":") if part]
    hadoop += s3a.class_path(config.s3)
    realms = () if config.kerberos is None else kerberos.java_options(os.environ)
    image = ImageArchive.find(os.environ)
    if image is not None and config.archive_dir not in (None, image.folder):
        image = None  # a server's child processes build archives for their own Java and flags
    return Java(executable, executable.parent.parent, Path(spec.origin).parent, tuple(hadoop), realms, image)


def archive_key(java: Java, flags: tuple[str, ...]) -> str:
    """A key that identifies a compatible archive. It changes with Spark's jars, the Java installation, `flags` and `CONTENT`."""
    files = [java.home / "lib" / "server" / "libjvm.so", *sorted(java.jars.glob("*.jar"))]
    seen = [(str(path), path.stat().st_size, path.stat().st_mtime_ns) for path in files if path.exists()]
    return hashlib.sha256(repr((str(java.executable), seen, flags, CONTENT)).encode()).hexdigest()[:24]


def flags_of(config: DriverConfig) -> tuple[str, ...]:
    """Returns the JVM options on which a class-data archive depends.

    The JVM creates all compiler threads at startup, so that `yielding.py` can lower their priority. Do not add a second
    optimizing compiler thread, reduce the compilation thresholds or set `Tier3DelayOn=0`: each made the first queries slower.
    """
    quick = (_SERIAL,) if is_small(config) else ()
    return (*quick, CLASSES, "-XX:-UseDynamicNumberOfCompilerThreads", *config.java_options)


def command(
    java: Java,
    config: DriverConfig,
    archive: tuple[str, ...],
    properties: Path,
    program: tuple[str, ...] = _DRIVER,
    jar: Path | None = None,
) -> list[str]:
    """Returns the command line of a JVM in which SparkSubmit runs `program`. `archive` holds the options to use or create a
    class-data archive. `jar` is the driver's jar, which the caller omits if `program` is a user's application.

    An archive works only if the class path used to create it is a prefix of the current class path. Machine-specific entries are
    therefore omitted when creating an archive. If `spark.driver.extraClassPath` precedes Spark's jars, as it does with
    spark-submit, the JVM ignores the archive.

    A proxy user is passed as `--proxy-user`. The variable HADOOP_PROXY_USER would make the proxy user the process's login user,
    and Hadoop would then not renew the Kerberos ticket.
    """
    conf = config.spark_conf
    options = java_options(conf)
    # If the Spark settings select a garbage collector, drop ours, because the JVM refuses to start with two.
    replaced = _SERIAL if any(map(_COLLECTOR.fullmatch, options)) else None
    classpath = [
        part for key in (CLASS_PATH, DEFAULT_CLASS_PATH) for part in conf.get(key, "").split(":") if part
    ]
    spark = java.image_archive.class_path(java.jars) if java.image_archive else str(java.jars / "*")
    classpath.insert(0 if conf.get(CLASS_PATH_LAST) == "true" else len(classpath), spark)
    if not any(option.startswith(_WRITES_ARCHIVE) for option in archive):
        classpath += [*java.hadoop, *([str(jar)] if jar else [])]
    main = (_PATCHING_MAIN,) if program == _DRIVER and bytecode_patches.are_enabled(conf) else ()
    return [
        str(java.executable),
        f"-Xmx{config.driver_memory}",
        *(flag for flag in flags_of(config) if flag != replaced),
        *QUIET_ARCHIVE_OPTIONS,
        *([gc_log.OPTION] if jar else ()),
        *archive,
        "-XX:+IgnoreUnrecognizedVMOptions",
        *(f"--add-opens={package}=ALL-UNNAMED" for package in _OPENED),
        *_SPARK_OPTIONS,
        # Use the driver's folder for temporary files, so that they are removed with it even if the JVM is killed.
        f"-Djava.io.tmpdir={properties.parent}",
        # Otherwise a thread can flush the log line of another one, which then appears in the log of the wrong job.
        "-Dlog4j2.enable.direct.encoders=false",
        *java.kerberos,
        *(s3a.driver_options(config.s3, java.jars) if jar else ()),
        *options,
        "-cp",
        ":".join(classpath),
        *main,
        "org.apache.spark.deploy.SparkSubmit",
        "--properties-file",
        str(properties),
        *(() if config.proxy_user is None else ("--proxy-user", config.proxy_user)),
        *program,
    ]


def environment(
    base: Mapping[str, str], java: Java, host: str, python: str, settings: Mapping[str, str]
) -> dict[str, str]:
    """Returns `base` plus the environment variables that Spark's scripts would set. `python` is our interpreter.

    * `SPARK_USER` is removed, because Spark would use it instead of determining the actual user.
    * `SPARK_HOME` is removed if Python workers run on this machine with our interpreter. Otherwise, each worker would import
      PySpark from `python/lib/pyspark.zip` and recompile it, because Python caches no bytecode from a zip. `SPARK_HOME` is set if
      the Spark settings (`settings`) select remote executors, or if the workers use another interpreter, which may lack PySpark.
    """
    ours = {
        "SPARK_CONNECT_MODE": "0",
        "SPARK_LOCAL_IP": host,
        "SPARK_ENV_LOADED": "1",
        "PYTHONHASHSEED": HASH_SEED,
    }
    if "AWS_SHARED_CREDENTIALS_FILE" in base:  # Spark 3.5's AWS SDK knows this variable under another name
        base = {"AWS_CREDENTIAL_PROFILES_FILE": base["AWS_SHARED_CREDENTIALS_FILE"], **base}
    inherited = {key: value for key, value in base.items() if key not in ("SPARK_USER", "SPARK_HOME")}
    made = {"PYSPARK_PYTHON": python, **inherited, **ours}
    workers_python = settings.get("spark.pyspark.python", made["PYSPARK_PYTHON"])
    local = settings.get("spark.master", "").partition("[")[0] == "local"
    return made if local and workers_python == python else {**made, "SPARK_HOME": str(java.spark_home)}
