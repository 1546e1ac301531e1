"""`python -m tests.sim`, which `make sim` runs: what it says of a seed that breaks a promise, and what it keeps of it."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from tests.sim import __main__ as command
from tests.sim.aims import AIMS, SEEDS
from tests.sim.scenario import kept


def test_a_seed_that_breaks_a_promise_is_told_with_its_story_and_kept(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    aim = AIMS["any epoch adopts"]
    scenarios = aim.scenarios()
    monkeypatch.setattr(command, "scenario_of", lambda seed: scenarios[seed - 1])
    monkeypatch.setattr(command, "run", partial(command.run, fences=aim.fences))
    broken = next(
        one for one in map(partial(command._one, command.scenario_of), range(1, SEEDS + 1)) if one.story
    )
    command._tell(broken, scenarios[broken.seed - 1], tmp_path)
    told = capsys.readouterr().out
    for part in ("NEMESIS", f"seed {broken.seed} broke", "went from epoch"):
        assert part in told
    assert kept(tmp_path) == {f"seed_{broken.seed}": scenarios[broken.seed - 1]}
