"""Compares real servers and pools with the model of a job's life cycle, in drawn scenarios.

``RINGWAY_SEED=7`` draws other scenarios than the usual ones.
"""

from __future__ import annotations

import faulthandler
import os
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest
from life_cycle_model import Model, Setup
from life_cycle_scenarios import IMPOSSIBLE, PAIRS, WORLDS, Scenario, draw
from life_cycle_world import Play, World, play

SEED = int(os.environ.get("RINGWAY_SEED", "55"))


@pytest.fixture(scope="module")
def scenarios() -> list[Scenario]:
    return draw(SEED)


def test_the_scenarios_cover_each_possible_pair(scenarios: list[Scenario]) -> None:
    covered = {pair for scenario in scenarios for pair in scenario.pairs()}
    assert PAIRS - covered == set(IMPOSSIBLE), f"RINGWAY_SEED={SEED}"


@pytest.mark.parametrize("name", WORLDS)
def test_the_server_agrees_with_the_model(
    scenarios: list[Scenario], name: str, tmp_path: Path
) -> None:
    # A difference shows only after a long wait, and pytest's limit would end the run without the
    # report. Each wait has a limit of its own.
    faulthandler.cancel_dump_traceback_later()
    print(f"RINGWAY_SEED={SEED}; the logs of the pools are in {tmp_path}")
    with ExitStack() as stack:
        world = World(stack, tmp_path, name)
        differences = play(world, [it for it in scenarios if it.world == name])
    report = "\n\n".join([f"RINGWAY_SEED={SEED}", *differences])
    if differences and world.overload:
        pytest.skip(f"the model does not apply, since {world.overload}: {report}")
    if differences:
        pytest.fail(report, pytrace=False)


@pytest.mark.parametrize("wrong", ["model", "outcome"])
def test_a_difference_is_noticed(wrong: str, tmp_path: Path) -> None:
    features = frozenset({"id", "queue attempts"})
    script = "pause", "put", "resume", "fail"
    scenario = Scenario("one host", Setup(features, {"queue attempts": 1}), script)
    with ExitStack() as stack:
        world = World(stack, tmp_path, scenario.world)
        canary = stack.enter_context(closing(Play(world, "canary", scenario)))
        canary.advance()
        assert not canary.failure, canary.failure
        if wrong == "model":
            canary.model = Model(Setup(features, {"queue attempts": 2}))
            for action in script:
                canary.model.apply(action)
            difference = "state is 'dead' instead of 'running'"
        else:
            (canary.pool.folder / "runs").write_text("1 1")
            difference = "runs is 2 instead of 1"
        canary.scenario = replace(scenario, script=(*script, "resume"))
        canary.advance(patience=0)
        assert difference in str(canary.failure)
