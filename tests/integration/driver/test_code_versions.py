"""Many versions of code in one driver."""

from __future__ import annotations

import hashlib
import io
import zipfile
from pathlib import Path

from tests.integration.driver.conftest import CODE_VERSIONS
from tests.integration.harness.driver_client import Running, eventually
from tests.integration.harness.jars_by_hand import jar

MANY = 3 * CODE_VERSIONS

VERSION = """
import dataclasses, enum
from typing import Optional
from pyspark.sql.functions import udf
from pyspark.sql.types import IntegerType

class Color(enum.Enum):
    RED = %d

@dataclasses.dataclass
class Shade:
    of: Optional[Color]

@udf(IntegerType())
def red(x):
    return Color.RED.value

def run(spark, env, config):
    return [spark.range(1).select(red("id")).first()[0], spark.sparkContext.parallelize([Shade(Color.RED)], 1).first().of.value]

def keep(spark, env, config):
    env.named_objects.update("shade", lambda: Shade(Color.RED), strategy="none")

def cast(spark, env, config):
    env.named_objects.update("cast", lambda: spark.sparkContext.broadcast(Shade(Color.RED)))

def is_kept(spark, env, config):
    return env.named_objects.get("shade") == Shade(Color.RED)
"""

READ = """
def run(spark, env, config):
    return env.named_objects.get("cast").value.of.value
"""


def test_many_versions_of_a_module_do_not_meet_and_an_older_one_works_again(running: Running) -> None:
    running.run(VERSION % 0, "job:keep")
    running.run(VERSION % MANY, "job:cast")
    for number in (1, 2, 3):
        assert running.value(VERSION % number) == [number, number]
    assert running.value(VERSION % 1) == [1, 1]
    assert running.value(VERSION % 0, "job:is_kept"), "its class is the one of the object that was kept"
    assert running.value(READ) == MANY, "a broadcast is a pickle, which needs the code that made it"


JVM_VERSION = """
package demo;
import java.lang.ref.WeakReference;
import java.util.*;
import org.apache.spark.sql.*;
import org.apache.spark.api.java.function.MapFunction;

public class Job {
    static int runs = 0;
    public static class Next implements MapFunction {
        public Object call(Object value) { return Long.valueOf(((Long) value).longValue() + 1L); }
    }
    public Object runJob(SparkSession spark, Map config) throws Exception {
        List loaders = (List) System.getProperties().get("test.loaders");
        if (loaders == null) System.getProperties().put("test.loaders", loaders = new ArrayList());
        if (++runs == 1) loaders.add(new WeakReference(Job.class.getClassLoader()));
        System.gc();
        long alive = 0;
        for (int i = 0; i < loaders.size(); i++) if (((WeakReference) loaders.get(i)).get() != null) alive++;
        Object next = spark.range(1).map((MapFunction) new Next(), Encoders.LONG()).collectAsList().get(0);
        return Arrays.asList(new Object[] {next, Long.valueOf(alive), Integer.valueOf(loaders.size())});
    }
}
"""


def test_many_versions_of_a_jar_leave_a_few_class_loaders_and_an_unloaded_one_works_again(
    running: Running, java: Path, tmp_path: Path
) -> None:
    versions = jars(jar(java, JVM_VERSION), tmp_path)
    for one in versions:
        assert running.value(one, "demo.Job")[0] == 1
    # one that is let go is there until collections of Python and Java have met what refers to it
    assert eventually(lambda: running.value(versions[-1], "demo.Job")[1] < 2 * CODE_VERSIONS)
    assert running.value(versions[0], "demo.Job")[::2] == [1, MANY + 1], "its classes were loaded anew"


def jars(data: bytes, folder: Path) -> list[dict[str, str]]:
    """The same classes in jars of different bytes, as a driver is told of them."""
    made = []
    for number in range(MANY):
        out = io.BytesIO(data)
        with zipfile.ZipFile(out, "a") as archive:
            archive.writestr("version", str(number))
        digest = hashlib.sha256(out.getvalue()).hexdigest()
        path = folder / f"{digest}.jar"
        path.write_bytes(out.getvalue())
        made.append({"name": "demo", "type": "Jar", "digest": digest, "path": str(path)})
    return made
