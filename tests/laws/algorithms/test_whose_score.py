"""The primary metric and its validation twin equal a plain loop, for each way to have a model and each source of samples."""

import copy
import json
import re
from statistics import fmean

import numpy as np
import pytest
import torch

import kuiper
from kuiper.analysis.loading import load_chosen
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.display.output import evaluation_text
from kuiper.errors import KuiperError
from kuiper.learner.evaluation.local_samples import matched_validation_samples
from kuiper.results.corrections import StoredRun, faults_of
from kuiper.run import read_config
from tests.laws import sites
from tests.laws.sites import SITES, train
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import events, trajectory, write_spec
from tests.support.simulating import simulate, ungrouped
from tests.support.summary import summary

ALLOW, ROUNDS, STEPS, MU = ["tests.laws", "tests.support"], 2, 4, 0.1


def fn(name, **parameters):
    return {"_target_": f"tests.laws.sites.{name}", **parameters}


def federated(name, **parameters):
    weighting = {} if name == "local_only" else {"weighting": "uniform"}
    return {"algorithm": {name: {"clients_per_round": SITES, "overcommit": 1, "local_steps": STEPS, **weighting, **parameters}}}


BASE = {"num_workers": SITES, "rounds": ROUNDS, "eval_interval": ROUNDS, "batch_size": 8, "model": fn("Net"), "engine": "sequential",
        "optimizer": {"sgd": {"lr": sites.LR}}, "task": "classification", "self_check": False, "save_model": "none", **federated("fedavg")}
WAYS = {
    "server": {},
    "fedper": federated("fedper"),
    "fedbn": federated("fedbn") | {"model": fn("Net", norm=True)},
    "ditto": federated("ditto", proximal_mu=MU),
    "local_only": federated("local_only"),
    "subclass": federated("private_head"),
    "send with client": {"server_update": fn("keep_weights"), "server_message": fn("send_own")},
    "send without client": {"server_message": fn("send_halved")},
    "message": {"server_update": fn("keep_weights"), "server_message": fn("own_message"), "evaluate": fn("evaluate_received")},
    "state": {"local_update": fn("train_in_state"), "evaluate": fn("evaluate_state")},
    "self": {"local_update": fn("train_attribute"), "evaluate": fn("evaluate_state")},
    "attribute": {"local_update": fn("train_attribute"), "evaluate": fn("evaluate_node")},
    "fine-tuning": {"fine_tune_steps": STEPS},
    "peers": {"algorithm": "d_psgd", "topology": "complete", "rounds": None, "steps": ROUNDS},
}
ONE_MODEL = ("server", "send without client")
NEED_OWN_TESTS = ("fedper", "fedbn", "ditto", "local_only", "fine-tuning", "state", "self", "attribute")

NATURAL = {"dataset": fn("natural"), "partition": "natural", "validation": 0.25}
HOLDOUT = {"client_holdout": 0.25}
SOURCES = {
    # The job's keys, the test samples of a client, and its validation samples.
    "natural": (NATURAL, "own", "own"),
    "validation sets": ({"dataset": fn("with_validation"), "partition": "natural"}, "own", "own"),
    "groups": (NATURAL | HOLDOUT | {"dataset": fn("grouped")}, "held out", "own"),
    "client map": (NATURAL | HOLDOUT | {"dataset": fn("common"), "partition": {"client_map": {"path": "map.json"}}}, "held out", "own"),
    "table": (NATURAL | {"dataset": {"table": {"train": "train.csv", "test": "test.csv", "label": "y", "client": "site"}}}, "own", "own"),
    "client_dataset": ({"client_dataset": fn("of_client")}, "own", None),
    "client_holdout": (HOLDOUT | {"dataset": fn("common"), "partition": "iid", "validation": 0.25}, "held out", "matched"),
    "matched": (NATURAL | {"client_test": "matched"}, "matched", "matched"),
    "pooled": (NATURAL | HOLDOUT | {"client_test": "pooled"}, "held out", "own"),
    "common": ({"dataset": fn("common"), "partition": "iid", "validation": 0.25}, None, "matched"),
}


def spec_of(folder, way, source="natural", processes=0, **changes):
    """Write a spec, with the files that some sources and ways need."""
    (folder / "groups" / "algorithm").mkdir(parents=True)
    (folder / "groups" / "algorithm" / "private_head.yaml").write_text("defaults: [fedavg, _self_]\n_target_: tests.laws.sites.PrivateHead\n_doc_: of a test\n")
    (folder / "map.json").write_text(json.dumps(dict(enumerate(sites.grouped()[2]))))
    for part in ("train", "test"):
        rows = [",".join(map(str, [*x.tolist(), int(y), int(x[0])])) for x, y in sites.joined(part)]
        (folder / f"{part}.csv").write_text("\n".join(["a,b,c,d,e,f,g,y,site", *rows]))
    conf = BASE | WAYS[way] | SOURCES[source][0] | changes
    return write_spec(folder, "job", {key: value for key, value in conf.items() if value is not None}, processes, allow=ALLOW)


def run(folder, *arguments, **changes):
    with ungrouped():
        return simulate(folder / "run", spec=spec_of(folder, *arguments, **changes))


def mean_model(models):
    mean, states = copy.deepcopy(models[0]), [model.state_dict() for model in models]
    mean.load_state_dict({name: torch.stack([state[name].float() for state in states]).mean(0) for name in states[0]})
    mean.own_head = None
    return mean


def moved(model, before, after):
    """Return a copy of a model, plus the change from `before` to `after`."""
    model = copy.deepcopy(model)
    model.load_state_dict({name: each + after.state_dict()[name] - before.state_dict()[name] for name, each in model.state_dict().items()})
    return model


class Plain:
    """Trains and scores in plain PyTorch. It takes the initial model, the batches and the split from a job."""

    def __init__(self, run_dir):
        builder = PartBuilder(read_config(run_dir))
        learner = builder.learner()
        self.data, self.batches = learner.data, learner.batches
        self.initial = builder.module(self.data.shape, self.data.classes, {})

    def steps(self, site, first, count=STEPS):
        return [[each[0] for each in self.batches.stacked(np.array([site]), number + 1)] for number in range(first, first + count)]

    def models(self, way):
        """Return the server's model, and the model that each client uses."""
        server, own = self.initial, [copy.deepcopy(self.initial) for _ in range(SITES)]
        for index in range(ROUNDS):
            if way == "peers":
                own = [self.gossiped(own, site, index) for site in range(SITES)]
                continue
            batches = [self.steps(site, index * STEPS) for site in range(SITES)]
            starts = [self.start(way, server, each) for each in own]
            trained = [train(copy.deepcopy(starts[site]), batches[site]) for site in range(SITES)]
            own = [train(own[site], batches[site], (MU, server)) for site in range(SITES)] if way == "ditto" else trained
            server = moved(server, mean_model(starts), mean_model(trained)) if way.startswith("send") else mean_model(trained)
        if way == "fine-tuning":
            return server, [train(copy.deepcopy(server), self.steps(site, 0)) for site in range(SITES)]
        if way in ("fedper", "subclass", "self", "attribute", "fedbn"):
            return server, [self.start("fedbn" if way == "fedbn" else "fedper", server, each) for each in own]
        return server, [server] * SITES if way in ONE_MODEL else own

    def start(self, way, server, own):
        model = copy.deepcopy(own if way in ("local_only", "send with client") else server)
        if way in ("fedper", "subclass"):
            model.head = copy.deepcopy(own.head)
        if way == "fedbn":
            model.body[1] = copy.deepcopy(own.body[1])
        if way == "send without client":
            model.load_state_dict({name: each / 2 for name, each in model.state_dict().items()})
        return model

    def gossiped(self, peers, site, step):
        return moved(mean_model(peers), peers[site], train(copy.deepcopy(peers[site]), self.steps(site, step, 1)))

    def of_site(self, source, site):
        x, y = whole(source)
        is_own = x[:, 0] == whole(self.data.train)[0][:, 0].unique()[site]
        return x[is_own], y[is_own]

    def test_samples(self, kind, site):
        if kind == "held out":
            return self.data.train.take(self.data.held_out[site])
        if kind == "matched":
            return self.data.test.take(self.data._test_shards[site])
        return sites.samples(site, "test") if hasattr(self.data, "silos") else self.of_site(self.data.test, site)

    def validation_samples(self, kind, site):
        if kind == "matched":
            return whole(matched_validation_samples(self.data.validation, self.batches, np.arange(SITES))[site])
        return self.of_site(self.data.validation, site) if kind == "own" else whole(self.data.validation)


def whole(source):
    return source.take(np.arange(len(source)))


def mean_score(models, samples, name="top_1"):
    return pytest.approx(fmean(sites.scores(model, *each)[name] for model, each in zip(models, samples)), rel=1e-4)


def assert_validation(last, plain, models, kind, scored=range(SITES)):
    models, samples = [models[site] for site in scored], [plain.validation_samples(kind, site) for site in scored]
    for name in ("top_1", "loss"):
        assert last[f"validation_{name}"] == mean_score(models, samples, name)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("way", WAYS)
def test_the_primary_metric_and_its_validation_twin_equal_a_plain_loop(tmp_path, way, source):
    _, tests, validation = SOURCES[source]
    if not tests and way in NEED_OWN_TESTS:
        with pytest.raises(KuiperError, match="client_holdout"):
            run(tmp_path, way, source)
        return
    run_dir = run(tmp_path, way, source)
    last, plain = events(run_dir, "evaluation")[-1], Plain(run_dir)
    server, models = plain.models(way)
    if (way in ONE_MODEL and tests == "own") or not tests:
        leads_with_server = way in ("send with client", "message")
        assert (last["score"]["name"], last["score"]["label"]) == ("top_1", "server accuracy" if leads_with_server else "accuracy")
        models = [models[0] if way == "message" else server] * SITES if leads_with_server else models
        samples = [plain.test_samples("own", site) if source == "client_dataset" else whole(plain.data.test) for site in range(SITES)]
    else:
        assert (last["score"]["name"], last["score"]["label"]) == ("nodes_mean", "client accuracy")
        samples = [plain.test_samples(tests, site) for site in range(SITES)]
    assert last[last["score"]["name"]] == mean_score(models, samples)
    if not validation:
        return
    if way == "message" and not tests:  # The server's model is evaluated with the message of client 0.
        models, validation = [models[0]] * SITES, "common"
    is_common = way in ONE_MODEL or (not tests and way != "subclass")
    assert_validation(last, plain, models, "common" if is_common else validation)


def test_an_earlier_run_of_peers_is_marked_if_it_led_with_the_pooled_test_set(tmp_path):
    run_dir = run(tmp_path, "peers")
    config, record = read_config(run_dir), run_dir / "ps" / "metrics.jsonl"
    earlier = StoredRun(run_dir, config | {"job": config["job"] | {"rules": "0.11.0"}})
    assert not faults_of(earlier)
    record.write_text(re.sub(r'"client_mean": ?"nodes_mean"', '"client_mean": ""', record.read_text()))
    assert ["peers" in each.correction.subject for each in faults_of(earlier)] == [True]


@pytest.mark.parametrize("way, source", [("send with client", "natural"), ("state", "groups"), ("attribute", "natural"), ("peers", "pooled"), ("send with client", "client_dataset")])
def test_real_processes_equal_a_simulation(tmp_path, way, source):
    real = forked.follow(spec_of(tmp_path / "real", way, source, 2, clock="virtual"))
    assert trajectory(real) == trajectory(run(tmp_path / "simulated", way, source))


@pytest.mark.parametrize("way, source", [("send with client", "natural"), ("self", "table"), ("attribute", "natural"), ("peers", "groups")])
def test_a_resumed_run_equals_one_without_a_pause(tmp_path, way, source):
    spec = spec_of(tmp_path, way, source, eval_interval=1, checkpoint_interval=1)
    resumed = simulate(simulate(tmp_path / "paused", spec=spec, pause_at=1), spec=spec, resume=True)
    assert events(resumed, "resumed") and trajectory(resumed) == trajectory(simulate(spec=spec))


@pytest.mark.parametrize("way, source", [("send with client", "natural"), ("fine-tuning", "groups"), ("state", "validation sets")])
def test_a_pool_equals_one_process(tmp_path, way, source):
    pooled = forked.follow(spec_of(tmp_path / "pooled", way, source, pool=2), simulate=True)
    assert trajectory(pooled) == trajectory(run(tmp_path / "alone", way, source))


def test_attackers_with_all_data_leave_each_honest_client_its_own_samples(tmp_path):
    run_dir = run(tmp_path, "local_only", num_byzantine=1, byzantine=[0], byzantine_data="all", attack="label_flip")
    last, plain = events(run_dir, "evaluation")[-1], Plain(run_dir)
    models = plain.models("local_only")[1]
    assert last["nodes_mean"] == mean_score(models[1:], [sites.samples(site, "test") for site in (1, 2)])
    assert_validation(last, plain, models, "own", scored=(1, 2))


def test_a_shared_sample_validates_each_of_its_holders(tmp_path):
    run_dir = run(tmp_path, "local_only", "groups", dataset=fn("grouped", shared=True))
    plain = Plain(run_dir)
    first, second, third = (plain.validation_samples("own", site) for site in range(SITES))
    samples = [first, second, list(map(torch.cat, zip(first, third)))]
    assert events(run_dir, "evaluation")[-1]["validation_loss"] == mean_score(plain.models("local_only")[1], samples, "loss")


@pytest.mark.parametrize("way", ["ditto", "fine-tuning", "peers"])
def test_a_client_without_validation_samples_is_left_out_and_counted(tmp_path, way):
    run_dir = run(tmp_path, way, "validation sets", dataset=fn("with_validation", sites=2), primary_metric="nodes_mean")
    evaluations, plain = events(run_dir, "evaluation"), Plain(run_dir)
    assert [each["validation_top_1_left_out"] for each in evaluations] == [1, 1]
    if way != "fine-tuning":
        assert_validation(evaluations[0], plain, [plain.initial] * 2, "own", (0, 1))
    assert_validation(evaluations[-1], plain, plain.models(way)[1], "own", (0, 1))


@pytest.mark.parametrize("changes", [{"primary_metric": "top_1"}, {"save_model": "best"}, {"eval_at_time": [0.01]}], ids=lambda changes: next(iter(changes)))
def test_the_server_leads_with_its_label_where_the_spec_needs_it(tmp_path, changes):
    run_dir = run(tmp_path, "send with client", **changes)
    last, plain = events(run_dir, "evaluation")[-1], Plain(run_dir)
    server = plain.models("send with client")[0]
    assert last["score"]["label"] == "server accuracy" and last["top_1"] == mean_score([server], [whole(plain.data.test)])
    assert_validation(last, plain, [server] * SITES, "common")
    assert last["digest"] == events(run(tmp_path / "default", "send with client"), "evaluation")[-1]["digest"]
    assert f"without `{next(iter(changes))}`" in score_line(tmp_path / "job.yml")


def score_line(spec):
    [line] = [line for line in summary(compose(load(spec, simulate=True), True)) if line.startswith("  score ")]
    return line


def test_a_job_that_sends_own_weights_shows_both_numbers_and_records_its_plan(tmp_path):
    run_dir = run(tmp_path, "send with client", stop_at={"nodes_mean": 100})
    last, [start] = events(run_dir, "evaluation")[-1], events(run_dir, "start")
    assert last["nodes_mean"] > 80 > 60 > last["top_1"]
    assert evaluation_text(last) == f"client accuracy {last['nodes_mean']:.2f}%, server accuracy {last['top_1']:.2f}%, server test loss {last['loss']:.4f}"
    assert [start["scoring"][key] for key in ("own_models", "client_samples", "validation")] == ["sent", "own", "own"]
    line = score_line(tmp_path / "job.yml")
    assert "client accuracy: each client's own model on its own test set" in line and "`primary_metric: top_1`" in line


@pytest.mark.parametrize("changes, label, name", [({}, "server accuracy", "top_1"), ({"scores": ["nodes"]}, "client accuracy", "nodes_mean")])
def test_runs_beside_fedavg_compare_on_a_metric_that_all_have(tmp_path, changes, label, name):
    folders = [run(tmp_path / way, way, **changes) for way in ("server", "send with client")]
    with pytest.warns(match="primary_metric: nodes_mean"):
        runs = kuiper.load(*folders)
    assert runs.score.label == label
    expected = [events(folder, "evaluation")[-1][name] for folder in folders]
    assert [each.values[-1] for each in runs] == expected
    reported = kuiper.table(load_chosen([*map(str, folders)]), columns="")  # `report` loads each job by itself.
    assert reported.score.label == label and [entry.mean for entry in reported.cells.values()] == expected


@pytest.mark.parametrize("dataset, warnings", [("with_unowned_validation", 1), ("with_validation", 0)])
def test_selecting_by_validation_samples_without_owners_says_so_once(tmp_path, caplog, dataset, warnings):
    run_dir = run(tmp_path, "ditto", "validation sets", dataset=fn(dataset), patience=3, eval_interval=1)
    assert caplog.text.count("belong to no client") == warnings
    assert sum("belong to no client" in str(note) for note in kuiper.table(kuiper.load(run_dir), at="best_validation").notes) == warnings


def test_validation_and_test_scores_use_the_same_batch_norm_statistics(tmp_path):
    conf = {"dataset": fn("validated_on_tests"), "model": fn("Net", norm=True), "evaluate": fn("evaluate_node"), "primary_metric": "loss"}
    last = events(run(tmp_path, "server", "validation sets", **conf), "evaluation")[-1]
    assert last["validation_loss"] == pytest.approx(last["nodes_mean"])


@pytest.mark.parametrize("update, steps, warns", [("train_own_loader", 9, True), ("train_own_loader", 1, False), ("train_in_state", 9, False)])
def test_fine_tuning_steps_that_a_function_ignores_are_reported(tmp_path, caplog, update, steps, warns):
    Plain(run(tmp_path, "fine-tuning", local_update=fn(update), fine_tune_steps=steps))
    assert ("fine_tune_steps:" in caplog.text) == warns
