"""A fork whose changes do not affect training continues exactly as its parent."""

import pytest
import torch

from kuiper.algorithms.federated import FedAvg
from kuiper.api.in_process.replay import replay
from kuiper.errors import SpecError
from kuiper.run import read_config
from tests.support.families import COMMON, FAMILIES
from tests.support.jobs import events
from tests.support.simulating import simulate

COHORT = {"clients_per_round": 1, "overcommit": 1, "local_steps": 2}
SPARSE = {"dataset": "digits", "model": {"mlp": {"hidden": [8]}}, "num_workers": 8, "rounds": 6, "client_holdout": 0.25,
          "optimizer": {"sgd": {"lr": 0.5}}, "checkpoint_interval": 2, "eval_interval": 2}
"""Most clients have not trained at the time of the fork."""
DITTO = SPARSE | {"algorithm": {"ditto": COHORT}}


class Anchored(FedAvg):
    """Reads the initial model in every round."""

    def train(self, row, nodes, step, own, **terms):
        return super().train((row + self.job.theta) / 2, nodes, step, own, **terms)


def counting(model, batches, state):
    state["calls"] = state.get("calls", 0) + 1
    next(model.parameters()).data.mul_(1 - 0.1 * state["calls"])


JOBS = {name: COMMON | conf for name, conf in FAMILIES.items()} | {
    **{f"sparse {name}": SPARSE | {"algorithm": {name: COHORT}} for name in ("ditto", "fedper", "local_only", "scaffold", "feddyn")},
    "subclass": SPARSE | {"algorithm": {"anchored": COHORT}},
    "own state": SPARSE | {"algorithm": {"fedper": COHORT}, "num_workers": 4, "local_update": {"_target_": f"{__name__}.counting"}},
}


def scores(run_dir):
    last = events(run_dir, "evaluation")[-1]
    return {key: last[key] for key in last if key in ("step", "digest", "loss", "top_1") or key.startswith("nodes_")}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", JOBS)
def test_a_fork_that_only_evaluates_differently_ends_as_its_parent(name, tmp_path):
    for run in ("parent", "fork") if name == "subclass" else ():
        (groups := tmp_path / run / "groups" / "algorithm").mkdir(parents=True)
        (groups / "anchored.yaml").write_text(f"defaults: [fedavg, _self_]\n_target_: {__name__}.Anchored\n")
    conf = JOBS[name] | {"checkpoint_interval": 3}
    parent = simulate(tmp_path / "parent", conf, pause_at=3, allow=[__name__])
    fork = simulate(tmp_path / "fork", conf | {"eval_interval": 6}, parent=parent, allow=[__name__])
    assert scores(fork) == scores(simulate(parent, conf, resume=True, allow=[__name__]))
    assert not events(fork, "not_inherited")


def test_untrained_clients_keep_the_initial_model_after_a_change_of_training(tmp_path):
    expected = scores(simulate(tmp_path / "whole", DITTO))
    conf = DITTO | {"schedule": {"multistep": {"milestones": [100]}}}
    fork = simulate(tmp_path / "fork", conf, pause_at=4, parent=simulate(tmp_path / "parent", DITTO, pause_at=2))
    config = read_config(fork)
    del config["job"]["pause_at"]
    assert scores(simulate(fork, config=config, resume=True)) == expected
    assert replay(fork, 2).equal and replay(fork, 4).equal


@pytest.mark.parametrize("change", [{}, {"schedule": {"multistep": {"milestones": [100]}}}])
def test_personal_models_that_began_at_a_fork_do_so_in_its_forks(change, tmp_path):
    first = simulate(tmp_path / "first", SPARSE | {"algorithm": {"fedavg": COHORT}}, pause_at=2)
    second = simulate(tmp_path / "second", DITTO, parent=first)
    assert scores(simulate(tmp_path / "third", DITTO | change, parent=second, from_step=4)) == scores(second)
    still = simulate(tmp_path / "still", DITTO | {"optimizer": {"sgd": {"lr": 1e-12}}}, parent=first)
    shared = simulate(tmp_path / "shared", SPARSE | {"algorithm": {"fedavg": COHORT}, "rounds": 2})
    assert scores(still)["nodes_mean"] == scores(shared)["nodes_mean"]


def test_a_fork_of_an_earlier_release_keeps_its_result(tmp_path):
    fork = simulate(tmp_path / "fork", DITTO | {"eval_interval": 3}, parent=simulate(tmp_path / "parent", DITTO, pause_at=2))
    config = read_config(fork)
    del config["job"]["parent"]["keeps_initial"]
    released = pytest.approx(35.106383)  # computed by 0.8.0
    assert scores(simulate(tmp_path / "earlier", config=config))["nodes_mean"] == released != scores(fork)["nodes_mean"]


WIDTH = 4


def net():
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, WIDTH), torch.nn.Linear(WIDTH, 10))


def test_an_edited_model_of_another_size_is_refused(tmp_path, monkeypatch):
    conf = DITTO | {"model": {"_target_": f"{__name__}.net"}}
    parent = simulate(tmp_path / "parent", conf, pause_at=2, allow=[__name__])
    monkeypatch.setitem(globals(), "WIDTH", 5)
    with pytest.raises(SpecError, match="385 values"):
        simulate(tmp_path / "fork", conf, parent=parent, allow=[__name__])
