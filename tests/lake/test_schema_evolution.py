"""Writes with Delta Lake's options give a stored table the columns and rows of a Delta table. SEED and SEQUENCES select them."""

import json
import os

import pytest

from benchmarks.failover_delta import DELTA
from tests.lake.recipes import PATIENCE
from tests.table_sequences.evolution import JOB, SAMPLE, generate

SEED, SEQUENCES = int(os.environ.get("SEED", "0")), int(os.environ.get("SEQUENCES", "3"))


@pytest.mark.parametrize("seed", range(SEED, SEED + SEQUENCES))
def test_a_sequence_gives_the_columns_and_rows_of_delta(lake, seed):
    context, binary, steps = lake.context(**DELTA), lake.upload(JOB, name="evolution"), generate(seed)

    def results(kind):
        job = lake.ended(
            lake.start(binary, "evolution:run", context, {"format": kind, "steps": steps}), PATIENCE
        )
        assert job["status"] == "FINISHED", str(job["result"])
        return job["result"]

    expected = results("delta")
    if seed == 0 and os.environ.get("REWRITE_SAMPLE"):
        SAMPLE.write_text("[" + ",\n".join(map(json.dumps, expected)) + "]\n")
    for step, ours, theirs in zip(steps, results("jobserver"), expected, strict=True):
        assert ours == theirs, step
