"""Whether a failed call to the JVM means that Spark has ended. Py4J gives each thread its own connection."""

import threading
from unittest.mock import MagicMock

import pytest
from py4j.protocol import Py4JError

from jobserver.driver.spark.root import spark_ended


@pytest.mark.parametrize(
    ("elsewhere", "ended"), [(False, False), (True, True), (ConnectionRefusedError(), True)]
)
def test_a_closed_connection_is_the_end_of_spark_only_if_another_connection_confirms_it(elsewhere, ended):
    killed, spark, other = threading.current_thread(), MagicMock(), MagicMock(side_effect=[elsewhere])

    def is_stopped():
        if threading.current_thread() is killed:
            raise Py4JError("An error occurred while calling o1.isStopped")
        return other()

    spark.java.scala_context.isStopped = is_stopped
    assert spark_ended(spark) is ended
