"""The reports of skipped Kafka offsets, without Spark."""

import json
from unittest.mock import Mock

import pytest

from checkpoint.errors import StoreUnavailable
from jobserver.driver.ingest import kafka, source

QUERY = (
    "SELECT * FROM STREAM read_kafka(bootstrapServers => 'b:1', subscribe => 't', failOnDataLoss => false)"
)


def test_deleted_and_truncated_partitions_are_reported_again_until_a_report_is_stored():
    read = {
        "startOffset": {"t": {"0": 5, "1": 5, "2": 5}},
        "endOffset": {"t": {"0": 7, "1": 3}},
        "numInputRows": 2,
    }
    batch = Mock(batchId=lambda: 4, json=lambda: json.dumps({"batchId": 4, "sources": [read]}))
    topics, query, reports = (
        kafka.Topics(Mock(), source.parse(QUERY), {}),
        Mock(recentProgress=lambda: [batch]),
        [],
    )
    with pytest.raises(StoreUnavailable):
        topics.follow(query, Mock(side_effect=StoreUnavailable("down")))
    for _ in range(2):
        topics.follow(query, reports.append)
    assert [report.split()[0] for report in reports] == ["t-1", "t-2"]
