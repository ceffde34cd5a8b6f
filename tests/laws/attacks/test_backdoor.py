"""Backdoors against plain PyTorch loops, their laws, their score, and the settings that are refused."""

import copy
import json

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from kuiper import registry
from kuiper.analysis.loading import load
from kuiper.analysis.report.content import compose as report
from kuiper.analysis.report.texts import markdown
from kuiper.analysis.tables import table
from kuiper.display.output import evaluation_text, score_text
from kuiper.errors import SpecError
from kuiper.optim import SGD
from kuiper.record.perf import load_perf
from kuiper.record.trackers.points import PointReader
from kuiper.selection import Random
from kuiper.selection.forced import Forced
from tests.pretrained import jobs
from tests.support import families
from tests.support.jobs import events
from tests.support.simulating import simulate

LR, BATCH, TARGET = 0.1, 8, 3
PATCHES = [[0, 0, 2, 1], [5, 6, 1, 2]]
JOB = {"dataset": "digits", "model": {"mlp": {"hidden": [12]}}, "num_workers": 4, "num_byzantine": 2, "byzantine": [1, 2],
       "optimizer": {"sgd": {"lr": LR}}, "batch_size": BATCH, "engine": "sequential", "steps": 5, "eval_interval": 5}
ROUNDS = {"algorithm": {"fedavg": {"clients_per_round": 4, "overcommit": 1.0, "local_steps": 2, "weighting": "uniform"}},
          "steps": None, "rounds": 5}
FAMILIES = {"parameter_server": {}, "fedavg": ROUNDS, "d_psgd": {"algorithm": "d_psgd", "topology": "ring"}}


@pytest.fixture(autouse=True)
def only_this_job(monkeypatch):
    monkeypatch.setattr(jobs, "JOB", JOB | {"algorithm": "parameter_server"})


def attack(**parameters):
    return {"backdoor": {"target": TARGET, "fraction": 0.25, "patches": PATCHES, **parameters}}


def learner_of(folder, **conf):
    builder = jobs.builder(folder, **conf)
    return builder.learner()


def painted(images, patches, white):
    images = images.clone()
    for top, left, height, width in patches:
        images[:, :, top : top + height, left : left + width] = white
    return images


class Plain:
    """The attack as the papers write it. Only the initial model and the sample indices are taken from kuiper."""

    def __init__(self, learner, distributed=False, start=1, end=99, every=1, boost=1.0, neurotoxin=0.0, local_steps=None,
                 lr_scale=1.0):
        self.data, self.indices, self.model = learner.data, learner.batches.indices, copy.deepcopy(learner.model.module)
        self.white, self.steps = self.data.train_x.max(), range(start, end + 1, every)
        self.patches = {1: PATCHES[:1], 2: PATCHES[1:]} if distributed else {1: PATCHES, 2: PATCHES}
        self.boost, self.neurotoxin, self.local_steps, self.lr_scale = boost, neurotoxin, local_steps, lr_scale
        self.initial = parameters_to_vector(self.model.parameters()).detach()

    def gradient(self, theta, node, number, poison=False):
        index = self.indices(np.array([node]), number)[0]
        x, y = self.data.train_x[index], self.data.train_y[index]
        if poison:
            x[:2], y[:2] = painted(x[:2], self.patches[node], self.white), TARGET
        vector_to_parameters(theta, self.model.parameters())
        return parameters_to_vector(torch.autograd.grad(F.cross_entropy(self.model(x), y), list(self.model.parameters())))

    def update(self, theta, node, step, steps):
        attacks = node in self.patches and step in self.steps
        steps, lr = (self.local_steps or steps, LR * self.lr_scale) if attacks else (steps, LR)
        numbers, keep, local = range((step - 1) * steps + 1, step * steps + 1), torch.ones_like(theta), theta
        if attacks:
            clean = sum(self.gradient(theta, node, number) for number in numbers)
            keep[clean.abs().argsort(descending=True, stable=True)[: round(self.neurotoxin * len(theta))]] = 0
        for number in numbers:
            local = local - lr * keep * self.gradient(local, node, number, attacks)
        return (local - theta) * (self.boost if attacks else 1)

    def models(self, family):
        thetas = self.initial.repeat(4, 1)
        for step in range(1, 6):
            updates = torch.stack([self.update(thetas[node], node, step, 1 + (family == "fedavg")) for node in range(4)])
            ring = (thetas.roll(1, 0) + thetas + thetas.roll(-1, 0)) / 3
            thetas = ring + updates if family == "d_psgd" else thetas + updates.mean(0)
        return thetas[[0, 3]]

    def success(self, theta):
        vector_to_parameters(theta, self.model.parameters())
        others = self.data.test_x[self.data.test_y != TARGET]
        return 100 * (self.model(painted(others, PATCHES, self.white)).argmax(1) == TARGET).double().mean().item()


EVERYTHING = {"distributed": True, "start": 2, "end": 4, "every": 2, "boost": 3.0, "neurotoxin": 0.1}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("engine", ["sequential", "batched"])
@pytest.mark.parametrize(("family", "parameters"), [
    *((family, parameters) for family in FAMILIES for parameters in ({}, EVERYTHING)),
    ("fedavg", EVERYTHING | {"local_steps": 3, "lr_scale": 0.5}),
])
def test_a_job_follows_a_plain_loop(tmp_path, family, parameters, engine):
    conf = FAMILIES[family] | {"attack": attack(**parameters), "engine": engine}
    plain, run = Plain(learner_of(tmp_path, **conf), **parameters), simulate(spec=jobs.write_spec(tmp_path, **conf))
    honest = plain.models(family)
    saved = load_file(run / "ps" / "model.safetensors")
    trained = parameters_to_vector(saved[name] for name, _ in plain.model.named_parameters())
    torch.testing.assert_close(trained, honest.mean(0), rtol=0, atol=1e-5)
    expected = np.mean([plain.success(theta) for theta in honest])
    assert expected > 0 and events(run, "evaluation")[-1]["attack_success_rate"] == pytest.approx(expected)


@pytest.mark.parametrize("family", FAMILIES)
def test_a_run_without_poison_trains_as_one_without_an_attack(tmp_path, family):
    nobody = {"num_byzantine": 0, "byzantine": None}
    for nodes in ({}, nobody):
        plain, measured = (events(simulate(spec=jobs.write_spec(tmp_path, **FAMILIES[family], **nodes, attack=each)), "evaluation")[-1]
                           for each in ("none", attack(fraction=0)))
        assert measured["digest"] == plain["digest"] and measured.keys() - plain.keys() == {"attack_success_rate"}


def test_model_replacement_installs_the_attackers_model_if_honest_updates_are_zero(tmp_path):
    conf = ROUNDS | {"model": {"mlp": {"hidden": [12], "norm": "batch"}}, "buffers": "aggregate"}
    updates = []
    for boost in (None, 4):
        builder = jobs.builder(tmp_path, **conf, attack=attack(boost=boost))
        learner = builder.learner()
        updates += learner.updates(learner.model.theta.clone(), np.array([1]), 1, 2, builder.optimizer(learner), 1.0)[:1]
    assert updates[0][0, learner.parameters :].any()
    torch.testing.assert_close(torch.cat([updates[1], *torch.zeros(3, 1, learner.size)]).mean(0), updates[0][0])


def test_neurotoxin_leaves_the_largest_coordinates_alone_despite_momentum_and_a_proximal_term(tmp_path):
    learner, clean = learner_of(tmp_path, attack=attack(neurotoxin=0.05)), learner_of(tmp_path)
    theta, node = learner.model.theta.clone(), np.array([2])
    largest = sum(clean.gradients(theta, node, number)[0][0] for number in (1, 2, 3))
    largest = largest.abs().argsort(descending=True, stable=True)[: round(0.05 * len(theta))]
    [update], _ = learner.updates(theta, node, 1, 3, SGD(LR, momentum=0.9), 1.0, mu=0.1, offsets=torch.ones(1, len(theta)))
    assert sorted(largest.tolist()) == (update == 0).nonzero()[:, 0].tolist()


@pytest.mark.parametrize(("answer", "rate"), [(TARGET, 100), (TARGET + 1, 0), (None, 0)])
def test_the_success_rate_of_a_constant_model(tmp_path, answer, rate):
    target = TARGET if answer else 0  # argmax takes a NaN for class 0
    learner = learner_of(tmp_path, model="softmax", validation=0.1, attack=attack(target=target))
    theta = torch.zeros(learner.size) if answer else torch.full([learner.size], torch.nan)
    theta[-10:][answer or 0] += 1
    scores = learner.evaluate(theta)
    assert scores["attack_success_rate"] == scores["validation_attack_success_rate"] == rate


def test_forced_attackers_take_turns_in_the_window_and_are_sampled_outside_it(tmp_path):
    conf = ROUNDS | {"num_workers": 12, "num_byzantine": 3, "byzantine": [1, 2, 7], "rounds": 7, "selector": "random"}
    forced, sampled = ([step["clients"] for step in events(simulate(spec=jobs.write_spec(tmp_path, **conf, attack=each)), "step")]
                       for each in (attack(forced=2, start=2, end=6, every=2), attack()))
    assert [sorted({1, 2, 7} & set(clients)) for clients in forced[1::2]] == [[1, 2], [1, 7], [2, 7]]
    assert forced[::2] == sampled[::2] and set(map(len, forced)) == {4}


def test_an_offline_attacker_leaves_its_place_to_the_next():
    selected = Forced(Random(), np.array([1, 2, 7]), 1, range(1, 9)).select(1, 3, np.arange(2, 12), 0)
    assert len(selected) == 3 and {1, 2, 7} & set(selected.tolist()) == {2}


def test_the_score_reaches_records_dashboards_status_tables_and_reports(tmp_path):
    runs = [simulate(spec=jobs.write_spec(tmp_path, attack=attack(fraction=fraction))) for fraction in (0, 1)]
    for run, fraction in zip(runs, (0, 1)):
        (run / "config.yaml").write_text(json.dumps(jobs.builder(tmp_path, attack=attack(fraction=fraction)).config))
    last = events(runs[1], "evaluation")[-1]
    rate = last["attack_success_rate"]
    assert load_perf(runs[1] / "ps" / "training_perf")["perf"][5]["attack_success_rate"] == rate
    assert list(PointReader(runs[1] / "ps" / "metrics.jsonl", 5).new())[-1].values["test/attack_success_rate"] == rate
    assert all(f"attack success rate {rate:.2f}%" in text(last) for text in (evaluation_text, score_text))
    made = table(load(*runs), value="attack_success_rate")
    assert [(record["mean"] == rate, record["best"]) for record in made.records()] == [(False, True), (True, False)]
    text = markdown(content := report(load(*runs), "name"), {picture.name: [tmp_path] for picture in content.pictures})
    assert "Test attack success rate (%)" in text.replace("\\", "") and f"{rate:.2f}" in text


ALGORITHMS = {registry.split(conf["algorithm"])[0]: conf for conf in reversed(families.FAMILIES.values())}


@pytest.mark.parametrize("name", ALGORITHMS)
def test_every_algorithm_trains_its_attackers_on_the_trigger(tmp_path, monkeypatch, name):
    monkeypatch.setattr(jobs, "JOB", families.COMMON | ALGORITHMS[name] | {"num_byzantine": 1})
    clean, poisoned = (events(simulate(spec=jobs.write_spec(tmp_path, attack=attack(fraction=fraction))), "evaluation")[-1] for fraction in (0, 1))
    assert "attack_success_rate" in poisoned
    assert (poisoned["digest"] == clean["digest"]) == (name in ("no_comm", "local_only"))


@pytest.mark.parametrize(("conf", "parameters", "message"), [
    ({"num_byzantine": 0, "byzantine": None}, {}, "`attack.fraction: 0` only measures"),
    ({"dataset": "synthetic_regression", "model": "mlp"}, {}, "changes classes, and task regression has numbers"),
    ({"dataset": "iris"}, {"target": 0}, "attack.patches: needs images"),
    ({}, {"words": "cf"}, "attack.words: needs the tokenizer"),
    ({}, {"words": " "}, "attack.words is empty"),
    ({}, {"patches": []}, "attack.patches is empty"),
    *(({}, {"patches": [patch]}, "which is no patch") for patch in ([0, 0, 1], [0, 0, 0, 1], [-1, 0, 1, 1], [0, "a", 1, 1])),
    ({}, {"patches": [[6, 0, 3, 1]]}, "is not inside the images of 8 x 8 pixels"),
    ({}, {"target": 10}, "the dataset has 10 classes"),
    ({}, {"distributed": True, "patches": [*PATCHES, [1, 1, 1, 1]]}, "2 attackers would leave some of the 3 patches"),
    ({}, {"start": 4, "end": 3}, "no step would be attacked"),
    (ROUNDS, {"start": 6}, "no round would be attacked"),
    ({}, {"local_steps": 3}, "parameter_server has no federated clients"),
    ({}, {"forced": 1}, "parameter_server does not select a cohort"),
    (ROUNDS | {"algorithm": {"fedbuff": {"buffer": 2, "concurrency": 2}}}, {"forced": 1}, "fedbuff does not select a cohort"),
    (ROUNDS, {"forced": 3}, "num_byzantine is 2"),
    (ROUNDS | {"algorithm": {"fedavg": {"clients_per_round": 1}}}, {"forced": 2}, "a round has 1 clients"),
    (ROUNDS | {"algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1.3}}}, {"forced": 1}, "may be too slow to count"),
    (ROUNDS | {"local_dp": "gaussian"}, {"boost": 2}, "local_dp would clip the update"),
    (FAMILIES["d_psgd"] | {"optimizer": "adam"}, {"boost": 2}, "an adaptive optimizer or clip_grad_norm would undo"),
    (FAMILIES["d_psgd"] | {"clip_grad_norm": 1}, {"boost": 2}, "an adaptive optimizer or clip_grad_norm would undo"),
])
def test_bad_settings_are_refused(tmp_path, conf, parameters, message):
    with pytest.raises(SpecError) as error:
        learner_of(tmp_path, **conf, attack=attack(**parameters))
    assert message in f"{error.value} {error.value.remedy}"
