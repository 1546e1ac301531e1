"""A stored table with constraints accepts and refuses the same statements as a Delta table. SEED and SEQUENCES select them."""

import os

import pytest

from benchmarks.failover_delta import DELTA
from tests.lake.recipes import PATIENCE
from tests.table_sequences.constraints import JOB, generate

SEED, SEQUENCES = int(os.environ.get("SEED", "0")), int(os.environ.get("SEQUENCES", "2"))


@pytest.mark.parametrize("seed", range(SEED, SEED + SEQUENCES))
def test_a_sequence_is_accepted_and_refused_as_by_delta(lake, seed):
    context, binary, steps = lake.context(**DELTA), lake.upload(JOB, name="constraints"), generate(seed)

    def results(kind, side):
        config = {"format": kind, "steps": [step[side] for step in steps]}
        job = lake.ended(lake.start(binary, "constraints:run", context, config), PATIENCE)
        assert job["status"] == "FINISHED", job
        return job["result"]

    found, expected = results("jobserver", 0), results("delta", 1)
    for (text, _), ours, theirs in zip(steps, found, expected, strict=True):
        print(ours[0], text)
        assert ours == theirs, text
    assert {outcome for outcome, _ in expected} == {"accepted", "refused"}


def test_a_file_table_refuses_the_constraint_that_the_parser_of_delta_accepts(lake):
    context = lake.context(**DELTA)
    lake.sql_rows(context, "create table in_files (id int) using parquet")
    with pytest.raises(AssertionError, match="not a stored table"):
        lake.sql_rows(context, "alter table in_files add constraint c check (id > 0)")
