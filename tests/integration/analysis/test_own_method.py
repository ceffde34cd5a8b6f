"""A table that compares a user's method with a built-in one shows its numbers, and a default that it has changed."""

import pytest

import kuiper
from tests.support.jobs import share_code

METHOD = """
from torch import nn


def net(norm):
    return nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8) if norm else nn.Identity(), nn.Linear(8, 3))


def mix(model, neighbours, state):
    for name, tensor in model.state_dict().items():
        if neighbours and name in neighbours[0].weights and tensor.is_floating_point():
            tensor += sum(each.mixing_weight * (each.weights[name] - tensor) for each in neighbours)
    state["heard"] = state.get("heard", 0) + len(neighbours)
    return {"heard": state["heard"]}
"""
CONF = {"algorithm": {"d_psgd": {"local_steps": 2}}, "topology": "ring", "num_workers": 4, "dataset": "iris", "batch_size": 8, "steps": 3}


def test_a_copy_of_the_baseline_has_its_score(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    share_code(tmp_path / "logs")
    (tmp_path / "mine.py").write_text(METHOD)
    conf = CONF | {"model": {"_target_": "mine.net", "norm": True}}
    grid = {"peer_update": [None, {"_target_": "mine.mix"}]}
    runs = kuiper.simulate({"job_name": "copy", "allow": ["mine"], "study": {"grid": grid}, "job_conf": conf})

    assert runs[0].loss[-1] == pytest.approx(runs[1].loss[-1], rel=1e-5)
    assert not any("buffers" in str(note) for note in kuiper.table(runs).notes)
    assert not kuiper.table(runs.where({"peer_update": "mine.mix"})).notes

    heard = kuiper.table(runs, value="train_peer_heard").cells
    assert (heard["none", ""].mean, heard["mine.mix", ""].mean) == (None, 3 * 2)
