"""DiLoCo, backdoors, defences, personalisation and central privacy in combination."""

import copy

import numpy as np
import pytest
from torch import nn
from torch.utils.checkpoint import checkpoint

from kuiper.analysis.loading import load as load_study
from kuiper.analysis.report.budgets import common_budget
from kuiper.analysis.runs import X
from kuiper.cli.plot import plot
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from tests.reference.simulation import BASE, Simulation
from tests.support.building import PartBuilder
from tests.support.resuming import forget_last_checkpoint

COHORT = {"clients_per_round": 5, "overcommit": 1, "weighting": "uniform", "local_steps": 2}
IMAGES = {"dataset": "digits", "partition": "iid", "eval_interval": 4, "checkpoint_interval": 3}
BACKDOOR = {"num_byzantine": 1, "attack": {"backdoor": {"patches": [[0, 0, 2, 2]], "fraction": 0.5}}}
PRIVACY = {"central_dp": {"gaussian": {"noise": 0.1}}}
BATCH_NORM = {"model": {"mlp": {"hidden": [4], "norm": "batch"}}, "buffers": "aggregate"}
DILOCO = {"algorithm": {"diloco": {"local_steps": 2, "fragments": 2}}, "steps": 4}


def personal(name):
    models = {"fedper": {"model": {"mlp": {"hidden": [4]}}}, "fedbn": BATCH_NORM}
    options = {key: value for key, value in COHORT.items() if (name, key) != ("local_only", "weighting")}
    return {"algorithm": {name: options}, "rounds": 4, "client_holdout": 0.25, **models.get(name, {})}


def composed(conf):
    return compose(load({"job_name": "job", "mode": "simulate", "job_conf": BASE | IMAGES | conf}))


JOBS = {
    "fedper, privacy": personal("fedper") | PRIVACY | {"scores": ["client_models"]},
    "fedbn, privacy": personal("fedbn") | PRIVACY,
    "ditto, privacy": personal("ditto") | PRIVACY | {"compressor": "top_k"},
    "fine-tuning, privacy": personal("fedavg") | PRIVACY | {"fine_tune_steps": 2},
    "fedper, flame, oort": personal("fedper") | {"aggregator": "flame", "selector": "oort"},
    "fedbn, rlr": personal("fedbn") | {"aggregator": {"rlr": {"threshold": None}}, "scores": ["client_models"]},
    "ditto, foolsgold": personal("ditto") | {"aggregator": "foolsgold", "client_state_memory": "3kB"},
    "fine-tuning, fltrust_root": personal("fedavg") | {"aggregator": "fltrust_root", "fine_tune_steps": 2},
    "diloco, fltrust_root": DILOCO | {"aggregator": "fltrust_root", "client_holdout": 0.25},
    "diloco, foolsgold": DILOCO | {"aggregator": "foolsgold", "compressor": "top_k"},
    "gossip, flame": {"algorithm": "robust_gossip", "topology": "complete", "aggregator": "flame", "steps": 4,
                      "client_holdout": 0.25},
}


@pytest.mark.parametrize("name", JOBS)
def test_a_backdoored_job_records_its_scores_and_resumes(tmp_path, name):
    conf = IMAGES | BACKDOOR | JOBS[name]
    whole = Simulation(tmp_path, conf)
    first, last = whole.events("evaluation")
    assert last["digest"] != first["digest"] and 0 <= last["attack_success_rate"] <= 100
    assert ("nodes_mean" in last) == ("client_holdout" in conf)
    assert ("epsilon" in whole.events("step")[-1]) == ("central_dp" in conf)
    forget_last_checkpoint(tmp_path)
    again = Simulation(tmp_path, conf, resume=True)
    assert [event["step"] for event in again.events("resumed")] == [3]
    scores = ["digest", "loss", "attack_success_rate", "nodes_mean"]
    assert list(map(again.events("evaluation")[-1].get, scores)) == list(map(last.get, scores))


def test_ditto_leaves_the_private_global_model_as_fedavg_trains_it(tmp_path):
    runs = [Simulation(tmp_path / name, IMAGES | personal(name) | PRIVACY) for name in ("fedavg", "ditto")]
    assert len({run.events("evaluation")[-1]["digest"] for run in runs}) == 1


@pytest.mark.quick
def test_attackers_with_all_the_data_do_not_get_held_out_samples(tmp_path):
    learner = Simulation(tmp_path, IMAGES | BACKDOOR | personal("fedavg") | {"byzantine_data": "all"}).learner
    held_out = np.concatenate(learner.data.held_out)
    assert not np.isin(learner.batches.samples, held_out).any()
    assert learner.batches.sizes.max() + len(held_out) == len(learner.data.train)


@pytest.mark.parametrize("conf, message", [
    (personal("fedper") | {"aggregator": "fltrust_root"}, "no personal parameters"),
    (personal("ditto") | {"aggregator": "fltrust_root"}, "no personal parameters"),
    (personal("fedavg") | PRIVACY | {"aggregator": "flame"}, "calibrated to a sum"),
    (personal("fedavg") | PRIVACY | BACKDOOR | {"byzantine_data": "all"}, "byzantine_data is .*enters several updates"),
    (personal("fedavg") | PRIVACY | BACKDOOR | {"attack": {"backdoor": {"forced": 1}}}, "samples every client"),
    (DILOCO | PRIVACY, "diloco does not use it"),
])
def test_combinations_that_cannot_work_are_refused(conf, message):
    with pytest.raises(SpecError, match=message):
        composed(conf)


def test_training_alone_is_a_baseline_under_attack(tmp_path, capsys):
    for name in ("local_only", "fedavg"):
        steps = Simulation(tmp_path / name, IMAGES | BACKDOOR | personal(name)).events("step")
        assert any("deviation" in line for line in steps) == (name == "fedavg")
    # FedAvg has not finished a round when it has moved as little as local_only does in all.
    assert common_budget(load_study(tmp_path / "local_only", tmp_path / "fedavg"), X.BYTES) == 0
    capsys.readouterr()
    plot([str(tmp_path / "fedavg/ps/training_perf")], y=["attack_success_rate"], output=tmp_path / "attack.png")
    printed = capsys.readouterr().out
    assert "attack success" in printed and "best" not in printed.replace(str(tmp_path), "")


class HeadFirst(nn.Module):
    def __init__(self):
        super().__init__()
        self.classifier = nn.Linear(8, 10)
        self.attention = nn.MultiheadAttention(8, 2, batch_first=True)  # it never calls its out_proj
        self.embedding = nn.Linear(8, 8)

    def forward(self, x):
        x = self.embedding(x[:, 0])
        return self.classifier(self.attention(x, x, x)[0].mean(1))


class Checkpointed(HeadFirst):
    def forward(self, x):
        x = checkpoint(self.embedding, x[:, 0], use_reentrant=False)
        return self.classifier(self.attention(x, x, x)[0].mean(1))


def train_then_extract_features(model, batches, optimizer, copies=False):
    trained = copy.deepcopy(model) if copies else model
    for x, y in batches:
        nn.functional.cross_entropy(trained(x), y).backward()
        for own, other in zip(model.parameters(), trained.parameters(), strict=True):
            own.grad = other.grad
        optimizer.step()
    if not copies:
        model.embedding(x[:, 0])


FEATURES = {"_target_": f"{__name__}.train_then_extract_features"}


@pytest.mark.parametrize("change", [
    {}, {"model": {"_target_": f"{__name__}.Checkpointed"}}, {"local_update": FEATURES}, {"local_update": FEATURES | {"copies": True}},
], ids=["plain", "checkpointed", "features", "copy"])
@pytest.mark.parametrize("layers, expected", [(1, {"classifier"}), (2, {"classifier", "attention.out_proj"})])
def test_the_head_of_fedper_is_last_in_the_forward_pass(layers, expected, change):
    conf = personal("fedper") | {"algorithm": {"fedper": COHORT | {"private_layers": layers}},
                                 "model": {"_target_": f"{__name__}.HeadFirst"}} | change
    spec = {"job_name": "job", "mode": "simulate", "allow": [__name__], "job_conf": BASE | IMAGES | conf}
    builder = PartBuilder(compose(load(spec)))
    private = builder.private_tensors()
    assert {name.rpartition(".")[0] for name in private} == expected
