"""Error fields and hints for messages that the tests on real Spark 4 do not produce."""

import pytest

from jobserver.model import ErrorInfo
from jobserver.model.spark_errors import error_fields, with_hint


@pytest.mark.parametrize(
    ("message", "fields"),
    [
        (
            "\n[PARSE_SYNTAX_ERROR] Syntax error at or near ')'.(line 1, pos 0)\n\n== SQL ==\n)",
            {"sparkErrorClass": "PARSE_SYNTAX_ERROR", "position": {"line": 1, "column": 1}},
        ),
        (
            "An error occurred.\n: org.apache.spark.SparkArithmeticException: [DIVIDE_BY_ZERO] Division by zero.\n"
            "== SQL(line 3, position 8) ==\n",
            {"sparkErrorClass": "DIVIDE_BY_ZERO", "position": {"line": 3, "column": 8}},
        ),
        (
            "[CAST_OVERFLOW] No.\n== SQL of VIEW v (line 1, position 8) ==\n",
            {"sparkErrorClass": "CAST_OVERFLOW"},
        ),
        ("[ERROR] the job failed at [ROW_ONE] of the file", {}),
    ],
)
def test_the_fields_come_from_the_message(message, fields):
    assert error_fields(message) == fields


@pytest.mark.parametrize(
    "message",
    [  # from Hadoop 3.5.0, during and after a kill of the NameNode
        'java.io.EOFException: End of File Exception between local host is: "vm/127.0.0.1"; destination host is: '
        '"localhost":29840; : java.io.EOFException; For more details see:  http://wiki.apache.org/hadoop/EOFException',
        "java.net.ConnectException: Call From vm/127.0.0.1 to localhost:29840 failed on connection exception: "
        "java.net.ConnectException: Connection refused",
    ],
)
def test_a_lost_connection_of_hadoop_names_hdfs(message):
    original, hint = with_hint(ErrorInfo(message)).message.split("\n")
    assert original == message
    assert "localhost:29840, normally the NameNode of HDFS, is unavailable" in hint


@pytest.mark.parametrize(
    "message",
    [
        "java.io.EOFException: Reached the end of stream with 4 bytes left to read",
        "java.io.IOException: DestHost:destPort localhost:29840 , LocalHost:localPort vm/127.0.0.1:0. Failed on local "
        "exception: java.io.IOException: org.apache.hadoop.security.AccessControlException: Client cannot authenticate",
    ],
)
def test_a_short_file_or_a_refused_login_is_not_blamed_on_an_outage(message):
    assert with_hint(ErrorInfo(message)).message == message
