"""Spark's search for a `return` in a Scala function reads that function only, and finds what it found before."""

SEARCH = """
from py4j.protocol import Py4JJavaError

def search(spark, env, config):
    jvm = spark._jvm

    def outcome(target, method):
        finder = jvm.org.apache.spark.util.ReturnStatementFinder(jvm.scala.Option.apply(target))
        code = finder.visitMethod(0, method, "()V", None, None)
        if code is None:
            return "skipped"
        try:
            code.visitTypeInsn(jvm.org.apache.xbean.asm9.Opcodes.NEW, "scala/runtime/NonLocalReturnControl")
        except Py4JJavaError as error:
            return error.java_exception.getClass().getSimpleName()
        return "ignored"

    return [outcome(*case) for case in config["cases"]]

def read_twice(spark, env, config):
    cleaner = getattr(getattr(spark._jvm, "org.apache.spark.util.ClosureCleaner$"), "MODULE$")
    first, second = (cleaner.getClassReader(spark._jsc.sc().getClass()) for _ in range(2))
    return [first.getClassName(), first.equals(second)]
"""
REFUSED = "ReturnStatementInClosureException"
CASES = {
    ("$anonfun$f$1", "$anonfun$f$1"): REFUSED,
    ("$anonfun$f$1$adapted", "$anonfun$f$1"): REFUSED,
    (None, "apply"): REFUSED,
    ("$anonfun$f$12", "$anonfun$f$1"): "ignored",
    ("$anonfun$f$1", "$anonfun$f$2"): "skipped",
    ("$anonfun$f$1", "collect"): "skipped",
}
"""The method that is the function, and one that has a `return`."""


def test_a_return_is_still_refused_and_other_methods_are_not_read(live, context):
    binary = live.upload(SEARCH.replace('config["cases"]', repr(list(CASES))), name="closures")
    assert live.value(binary, "closures:search", context) == list(CASES.values())


def test_the_file_of_a_class_is_read_once(live, context):
    binary = live.upload(SEARCH)
    assert live.value(binary, f"{binary}:read_twice", context) == ["org/apache/spark/SparkContext", True]
