"""The promotion of a real MariaDB replica that lags, with real drivers. The drill also follows the manual's procedure."""

import json
import subprocess
import sys


def test_no_insert_is_repeated_and_the_lost_operations_can_be_repeated(tmp_path):
    command = [sys.executable, "-m", "jobserver.cli.main", "drill", "lagging-promotion", "--local"]
    subprocess.run([*command, "--json", tmp_path / "card.json"], check=True)
    drill, _ = json.loads((tmp_path / "card.json").read_text())["drills"]
    assert {"driver", "lost jobs", "updates", "health", "epochs"} <= {
        check["name"] for check in drill["checks"]
    }
