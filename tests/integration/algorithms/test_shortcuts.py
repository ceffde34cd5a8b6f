"""The shortcuts of a simulation with a small model change no bit."""

import json
from pathlib import Path
from typing import Any

import pytest

from kuiper.algorithms.gossip import block
from kuiper.algorithms.synchronous import ParameterServer
from kuiper.learner import Learner
from kuiper.runtime.build_steps import Build
from tests.support.jobs import trajectory
from tests.support.simulating import simulate

JOB = {"dataset": "digits", "model": {"mlp": {"hidden": [16]}}, "num_workers": 6, "steps": 4, "eval_interval": 2,
       "optimizer": {"sgd": {"lr": 0.1, "momentum": 0.9}}}


@pytest.mark.parametrize("conf", [
    {"algorithm": "d_psgd", "topology": "ring"},
    {"algorithm": {"d_psgd": {"order": "adapt_then_combine", "probability": 0.7}}, "topology": "star", "row_dtype": "bfloat16"},
], ids=["equal weights", "absent nodes"])
def test_a_long_simulation_mixes_models_as_a_short_one_does(conf: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    short, calls, kernel = trajectory(simulate(tmp_path / "short", JOB | conf)), [], block.add_differences
    monkeypatch.setattr(block, "_WORTH_COMPILING", 0)
    monkeypatch.setattr(block, "add_differences", lambda *given: calls.append(1) or kernel(*given))
    assert trajectory(simulate(tmp_path / "long", JOB | conf)) == short and calls


def test_an_attack_does_not_write_to_gradients_that_an_own_worker_loop_may_keep(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    conf, kept = JOB | {"algorithm": "parameter_server", "aggregator": "median", "attack": "ipm", "num_byzantine": 2}, []
    expected = trajectory(simulate(tmp_path / "built in", conf))

    class Keeping(ParameterServer):
        async def send_reply(self, link: Any, request: Any, rows: Any, *others: Any) -> None:
            kept.append((rows, rows.clone()))
            await super().send_reply(link, request, rows, *others)

    monkeypatch.setattr(Build, "algorithm", lambda self, records: Keeping(self.job, records=records))
    assert trajectory(simulate(tmp_path / "own", conf)) == expected
    assert len(kept) == 4 and all(rows.equal(before) for rows, before in kept)


ATTACKED = JOB | {"algorithm": "parameter_server", "aggregator": "median", "attack": "ipm", "num_byzantine": 2, "byzantine": [0, 3]}


@pytest.mark.parametrize("conf, computed", [
    ({}, [1, 2, 4, 5]),
    ({"byzantine": [0, 5], "model": {"mlp": {"hidden": [16], "dropout": 0.5}}}, [1, 2, 3, 4]),
    ({"byzantine": [0, 5], "optimizer": {"_target_": "torch.optim.SGD", "lr": 0.1}}, [1, 2, 3, 4, 5]),
    ({"quorum": 2, "aggregator": "average"}, [0, 3]),  # without an honest gradient, the attackers' own ones count
    ({"attack": "sign_flip"}, [0, 1, 2, 3, 4, 5]),
    ({"algorithm": "parameter_server", "worker_momentum": 0.9}, [0, 1, 2, 3, 4, 5]),
    ({"compressor": "top_k"}, [0, 1, 2, 3, 4, 5]),
], ids=["omniscient", "last node", "own optimizer", "only attackers", "at the sender", "momentum", "compressed"])
def test_gradients_that_an_attack_replaces_are_not_computed(conf: dict[str, Any], computed: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked, gradients = [], Learner.gradients
    monkeypatch.setattr(Learner, "gradients", lambda self, at, nodes, *rest, **more: asked.append(nodes.tolist()) or gradients(self, at, nodes, *rest, **more))
    skipped = simulate(tmp_path / "skipped", ATTACKED | conf)
    assert asked[-1] == computed
    monkeypatch.setattr(ParameterServer, "_only_honest", False)
    whole = simulate(tmp_path / "whole", ATTACKED | conf)
    assert trajectory(skipped) == trajectory(whole)
    assert steps_of(skipped) == steps_of(whole) and steps_of(whole)


def steps_of(run: Path) -> list[dict[str, Any]]:
    lines = map(json.loads, (run / "ps" / "metrics.jsonl").read_text().splitlines())
    return [{name: line.get(name) for name in ("loss", "clock", "deviation", "honest_norm", "bytes_in")} for line in lines if line["event"] == "step"]
