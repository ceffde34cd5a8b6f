"""Pauses and `stop_at` with users' algorithms that replace a loop of their base class."""

from pathlib import Path
from typing import Any

import pytest

from kuiper.errors import SpecError
from tests.support.families import COMMON
from tests.support.jobs import events, trajectory
from tests.support.simulating import simulate

CONF = {**COMMON, "model": "softmax", "num_workers": 2, "steps": 6, "eval_interval": 2, "algorithm": "own"}
STOP = {"stop_at": {"loss": 100}}
SOURCE = """
from kuiper.algorithms.synchronous.parameter_server import ParameterServer

class Steps(ParameterServer):
    def steps(self):
        return iter(range(self.job.checkpoints.step + 1, 7))

class Serve(ParameterServer):
    def loop(self):
        return self.steps()

    async def serve(self, link):
        theta = self.begin("serve", link, {"theta": self.job.theta})["theta"]
        for step in self.loop():
            theta = theta / 2
            self.record_model(link, step, theta, loss=1.0)
            if self.evaluates(step):
                self.evaluate(link, step, theta)
            self.keep("serve", link, step, {"theta": theta})

class Range(Serve):
    def loop(self):
        return range(1, 7)
"""


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    (tmp_path / "own_loops.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)

    def run(kind: str, name: str, more: dict[str, Any], pause_at: int | None = None, resume: bool = False) -> Path:
        (group := tmp_path / name / "groups" / "algorithm").mkdir(parents=True, exist_ok=True)
        (group / "own.yaml").write_text(f"defaults: [parameter_server, _self_]\n_target_: own_loops.{kind}\n")
        return simulate(tmp_path / name, CONF | more, pause_at, resume, allow=["own_loops"])

    return run


def evaluated(run_dir: Path) -> list[int]:
    return [event["step"] for event in events(run_dir, "evaluation")]


def test_a_result_ends_a_users_steps(run):
    assert evaluated(run("Steps", "run", STOP))[-1] == 2


@pytest.mark.parametrize("kind", ["Steps", "Serve"])
def test_a_users_loop_pauses_and_continues(run, kind):
    assert evaluated(run(kind, "run", {}, pause_at=2))[-1] == 2
    assert trajectory(run(kind, "run", {}, resume=True)) == trajectory(run(kind, "whole", {}))


@pytest.mark.parametrize("kind, more, pause_at", [("Range", STOP, None), ("Range", {}, 2), ("Serve", {"stop_at": {"loss": 0}}, None)])
def test_a_loop_that_cannot_end_early_is_refused(run, kind, more, pause_at):
    with pytest.raises(ExceptionGroup) as raised:
        run(kind, "run", more, pause_at)
    assert raised.group_contains(SpecError, match="a loop of its own")
