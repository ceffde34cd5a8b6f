"""`client_test`, seen from the user's functions: the first feature of each sample is its id."""

import numpy as np
import pytest
import torch
from torch.utils.data import TensorDataset

from kuiper.config.bounds.held_out import refuse_leaks
from kuiper.data import Dataset
from kuiper.errors import SpecError
from tests.laws.own_jobs import configure, run
from tests.support.building import PartBuilder
from tests.support.jobs import events

X, Y = torch.arange(600.0)[:, None].repeat(1, 2), torch.arange(600) % 4
ALLOW = {"allow": [__name__]}


def data(kind):
    if kind == "tensors":
        return Dataset(X[:400], Y[:400], X[400:], Y[400:], 4)
    targets = torch.eye(4)[Y] if kind == "one-hot" else Y
    train = TensorDataset(X[:400], targets[:400])
    return train, train if kind == "same" else TensorDataset(X[400:], targets[400:])


def share_of_class_zero(model, batches):
    x, y = map(torch.cat, zip(*batches))
    y = y.argmax(1) if y.ndim == 2 else y
    assert torch.equal(x[:, 0].long() % 4, y)
    return {"zeros": (y == 0).double().mean().item(), "ids": x[:, 0].sum().item()}


def job(kind="tensors", **changes):
    return {"algorithm": {"fedavg": {"clients_per_round": 4, "overcommit": 1, "local_steps": 1}}, "num_workers": 4, "steps": None, "rounds": 1,
            "dataset": {"_target_": f"{__name__}.data", "kind": kind}, "partition": {"dirichlet": {"sizes": "capped"}}, "model": "mlp",
            "optimizer": {"sgd": {"lr": 1e-6}}, "evaluate": {"_target_": f"{__name__}.share_of_class_zero"}, "primary_metric": {"zeros": "max"}} | changes


def batches_of(folder, conf):
    builder = PartBuilder(configure(folder, conf, **ALLOW))
    return builder.learner().batches


def ids(source, indices=None):
    return source.take(np.arange(len(source)) if indices is None else indices)[0][:, 0].long().tolist()


@pytest.mark.parametrize("changes", [{}, {"kind": "torch"}, {"kind": "one-hot"}, {"algorithm": "d_psgd", "rounds": None, "steps": 1}], ids=str)
def test_matched_clients_keep_their_samples_and_are_tested_in_their_proportions(changes, tmp_path):
    conf = job(client_test="matched", **changes)
    batches, shares = batches_of(tmp_path, conf), []
    assert sorted(batches.samples) == list(range(400))
    for shard, tested in zip(np.split(batches.samples, batches.starts[1:]), batches.data._test_shards, strict=True):
        own, scored = np.bincount(Y[shard], minlength=4), np.bincount(Y[400:][tested], minlength=4)
        assert np.abs(scored - own / own.sum() * scored.sum()).max() < 1
        shares.append(scored[0] / scored.sum())
    assert len(np.unique(np.concatenate(batches.data._test_shards))) >= 195
    last = events(run(tmp_path, conf, **ALLOW), "evaluation")[-1]
    assert (last["nodes_set"], last["nodes_mean"]) == ("test", pytest.approx(np.mean(shares)))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("changes", [{}, {"kind": "torch"}, {"validation": 0.1, "num_byzantine": 1, "byzantine_data": "all"}], ids=str)
def test_no_pooled_score_comes_from_a_sample_that_is_trained_on(changes, tmp_path):
    conf = job(client_test="pooled", client_holdout=0.25, **changes)
    batches = batches_of(tmp_path, conf)
    sets = batches.data
    trained, tested = set(ids(sets.train, batches.samples)), ids(sets.test)
    assert sorted([*trained, *tested, *(ids(sets.validation) if sets.validation else ())]) == list(range(600))
    assert sorted(ids(sets.train, np.concatenate(sets.held_out))) == tested
    assert len(trained) == pytest.approx(3 * len(tested), abs=8) and min(tested) < 400 < max(trained)
    assert ids(sets.train, np.array([500, 3, 450, 7])) == [ids(sets.train)[at] for at in (500, 3, 450, 7)]
    assert events(run(tmp_path, conf, **ALLOW), "evaluation")[-1]["ids"] == sum(tested)


@pytest.mark.parametrize("changes, says", [
    ({"client_test": "pooled"}, "client_holdout is 0"), ({"client_test": "matched", "client_holdout": 0.2}, "client_holdout is 0.2"),
    ({"client_test": "pooled", "client_holdout": 0.2, "kind": "same"}, "is the training set"),
    ({"client_test": "matched", "dataset": "synthetic_regression", "partition": "iid"}, "not classes"),
], ids=str)
def test_refusals(changes, says, tmp_path):
    with pytest.raises(SpecError, match=says):
        batches_of(tmp_path, job(**changes))


def test_a_fork_cannot_start_or_stop_pooling(tmp_path):
    confs = [configure(tmp_path, job(client_holdout=0.25, client_test=each), **ALLOW)["conf"] for each in (None, "pooled")]
    for old, new in (confs, confs[::-1]):
        with pytest.raises(SpecError, match="client_test"):
            refuse_leaks(old, new, ["client_test"], False)


@pytest.mark.parametrize("head, private", [(["*.bias"], ["1.bias", "3.bias"]), (["[23]"], ["3.weight", "3.bias"]), (["*eigh*"], ["1.weight", "3.weight"])])
def test_a_head_takes_patterns(head, private, tmp_path):
    builder = PartBuilder(configure(tmp_path, job(algorithm={"fedper": {"clients_per_round": 4, "head": head}}, client_test="matched"), **ALLOW))
    assert builder.private_tensors() == private
