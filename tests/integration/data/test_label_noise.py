"""`label_noise` gives a node the same wrong labels however it reads them, and attacks on labels must be fixed maps."""

import numpy as np
import pytest
import torch
from scipy import stats

from kuiper.analysis.cells import cells
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.learner.user_code.local_data import label_counts, of_node
from tests.integration.data.own_data import X, Y, mine, model
from tests.support.building import PartBuilder
from tests.support.jobs import events
from tests.support.simulating import simulate

JOB = {"algorithm": {"fedavg": {"local_steps": 1, "clients_per_round": 4}}, "num_workers": 4, "rounds": 3, "batch_size": 40, "optimizer": {"sgd": {"lr": 0.5}},
       "dataset": mine("in_memory"), "partition": mine("blocks"), "model": mine("model"), "label_noise": {"clients": [3, 1], "rate": [0.8, 0.29]}}
OWN_FILES = {"dataset": None, "partition": None, "client_dataset": mine("client")}


def config_of(*overrides, **changes):
    conf = {key: value for key, value in (JOB | changes).items() if value is not None}
    return compose(load({"job_name": "job", "allow": ["tests"], "job_conf": conf}, list(overrides), simulate=True), True, "run")


def batches_of(config):
    builder = PartBuilder(config)
    return builder.batches()


def labels_of(batches):
    return torch.stack([torch.as_tensor(of_node(batches, node, 1).targets) for node in range(len(batches.sizes))])


@pytest.mark.parametrize("changes", [{}, {"engine": "batched"}, {"dataset": mine("wrapped")}, {"dataset": mine("wrapped"), "engine": "batched"},
                                     {"local_update": mine("train")}, {"local_update": mine("train_on_loader")}, OWN_FILES,
                                     OWN_FILES | {"local_update": mine("train_on_loader")}, {"seed": 2, "data_seed": 1}])
def test_every_route_equals_a_plain_loop_on_the_noisy_labels(changes, tmp_path):
    labels, plain = labels_of(batches_of(config_of())).flatten(), model()
    optimizer = torch.optim.SGD(plain.parameters(), 0.5)
    for _ in range(3):
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(plain(X[:160]), labels).backward()
        optimizer.step()
    run = simulate(tmp_path, config=config_of(**changes))
    assert events(run, "evaluation")[-1]["loss"] == pytest.approx(torch.nn.functional.cross_entropy(plain(X[160:]), Y[160:]).item(), abs=1e-6)
    assert events(run, "start")[0]["byzantine"] == []


def test_the_number_of_wrong_labels_is_rounded_down():
    batches = batches_of(config_of())
    assert (labels_of(batches) != Y[:160].view(4, 40)).sum(1).tolist() == [0, 11, 0, 32]
    assert batches.label_noise == {1: 11 / 40, 3: 0.8} and batches_of(config_of(label_noise=None)).label_noise == {}
    assert torch.equal(label_counts(batches, 3), labels_of(batches)[3].bincount())


def test_scored_samples_and_other_holders_keep_clean_labels():
    batches = batches_of(config_of(validation=0.2, client_holdout=0.25, num_byzantine=1, byzantine=[0], byzantine_data="all"))
    for x, y in (next(batches.data.validation.batches(200)), next(batches.data.train.batches(200)), batches.stacked(np.array([0]), 1)):
        assert torch.equal((256 * x[..., 0]).long() % 4, y)


def test_binary_labels_keep_their_shape_and_dtype():
    x, y = batches_of(config_of(dataset=mine("binary"), task="binary", label_noise={"rate": 1})).stacked(np.array([0]), 1)
    assert y.dtype == torch.float32 and torch.equal(1 - 256 * x[..., :1] % 2, y)


def test_rates_and_labels_follow_their_distributions():
    dataset = {"synthetic": {"samples": 40000, "features": 2, "classes": 5}}
    batches = batches_of(config_of(dataset=dataset, num_workers=200, label_noise={"clients": 0.5, "rate": {"beta": [2, 5]}}))
    assert len(batches.label_noise) == 100 and stats.kstest(list(batches.label_noise.values()), stats.beta(2, 5).cdf).pvalue > 0.01
    assert stats.chisquare(((labels_of(batches).flatten() - batches.data.labels) % 5).bincount(minlength=5)[1:]).pvalue > 0.01


def test_a_rate_can_be_overridden_and_becomes_an_axis():
    configs = [config_of(f"label_noise.rate={rate}") for rate in (0.1, 0.2)]
    assert configs[0]["conf"]["label_noise"] == {"clients": [3, 1], "rate": 0.1}
    assert cells(configs) == [{"label_noise.rate": "0.1"}, {"label_noise.rate": "0.2"}]


@pytest.mark.parametrize("changes", [
    *({"label_noise": noise} for noise in (0.2, {"clients": 0.5}, {"rate": 80}, {"rate": True}, {"rate": [0.1]}, {"rate": {"beta": [0, 1]}})),
    *({"label_noise": {"rate": 0.1, "clients": clients}} for clients in (2, 0.01, [4], [1, 1], [0.5], "all")),
    {"label_noise": {"rate": 0.1, "client": 1}}, {"dataset": "synthetic_regression"}, {"dataset": mine("sorted_batches")},
])
def test_invalid_noise_is_refused(changes):
    with pytest.raises(SpecError, match="label_noise"):
        batches_of(config_of(**changes))


@pytest.mark.parametrize("name, warns", [("random_labels", True), ("from_largest", True), ("drawn_map", False)])
def test_an_attack_that_is_no_fixed_map_is_reported(name, warns, caplog):
    config = config_of(num_byzantine=1, attack=mine(name, _acts_on_="labels"))
    batches_of(config)
    assert ("label_noise" in caplog.text) == warns
