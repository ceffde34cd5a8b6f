"""The backdoor defences in jobs: models against NumPy references, the users' own aggregators, and refusals."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from kuiper import aggregation
from kuiper.aggregation import Context, Rule
from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.federated import FedAvg
from kuiper.algorithms.root import root_learner
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import KuiperError, SpecError
from kuiper.link import Gathered
from kuiper.record import Recorder
from kuiper.runtime.build.job import Outputs
from kuiper.runtime.build.settings import Settings, Site
from kuiper.runtime.build_steps import build_job, build_local
from tests.reference import defences
from tests.reference.simulation import BASE, N, Simulation, lr
from tests.support.jobs import write_spec
from tests.support.simulating import simulate

ROOT_SAMPLES, LOCAL_STEPS, MU, BETA = 30, 2, 0.5, 0.6
SPECS = {
    "flame": {"flame": {"noise": 0.0}}, "foolsgold": "foolsgold", "rlr": {"rlr": {"threshold": 3}},
    "clip_noise": {"clip_noise": {"c": 0.4, "sigma": 0.0}}, "fltrust_root": {"fltrust_root": {"root_samples": ROOT_SAMPLES}},
}
ROUND = {"clients_per_round": 5, "overcommit": 1.0, "local_steps": LOCAL_STEPS}
FEDAVG = {"algorithm": {"fedavg": ROUND}, "rounds": 3}
every_defence = pytest.mark.parametrize("name", SPECS)


class Reference:
    """One defence in NumPy, and gradients in closed form on the batches of a run's root data."""

    def __init__(self, name: str, run: Simulation) -> None:
        self.name, self.foolsgold = name, defences.FoolsGold()
        self.root = object.__new__(Simulation)
        self.root.learner = root_learner(run.learner, ROOT_SAMPLES)

    def __call__(self, rows: np.ndarray, nodes: list[int], models: np.ndarray, root: np.ndarray) -> np.ndarray:
        return {
            "flame": lambda: defences.flame(rows, models), "foolsgold": lambda: self.foolsgold(rows, nodes),
            "rlr": lambda: defences.rlr(rows, 3), "clip_noise": lambda: defences.clipped_mean(rows, 0.4),
            "fltrust_root": lambda: defences.fltrust(rows, root),
        }[self.name]()


@every_defence
def test_federated_models_equal_the_reference(name: str, tmp_path: Path) -> None:
    """The server's own update has the clients' proximal term, local steps and learning rate."""
    run = Simulation(tmp_path, {"algorithm": {"fedprox": {**ROUND, "proximal_mu": MU}}, "rounds": 5, "aggregator": SPECS[name]})
    reference, x = Reference(name, run), run.start

    def update(source: Simulation, node: int, step: int) -> np.ndarray:
        local = x
        for batch in range((step - 1) * LOCAL_STEPS + 1, step * LOCAL_STEPS + 1):
            local = local - lr(step) * (source.gradient(local, node, batch) + MU * (local - x))
        return local - x

    for step, event in enumerate(run.events("step"), 1):
        updates = np.stack([update(run, client, step) for client in event["clients"]])
        x = x + reference(updates, event["clients"], x + updates, update(reference.root, 0, step))
        np.testing.assert_allclose(run.evaluated[step], x, atol=1e-5)
    assert step == 5


@every_defence
def test_a_parameter_server_equals_the_reference(name: str, tmp_path: Path) -> None:
    """Rows are momentum vectors, and so is the server's own. FLAME clusters x - lr row."""
    run = Simulation(tmp_path, {"algorithm": "parameter_server", "worker_momentum": BETA, "aggregator": SPECS[name]})
    reference, x, rows, root = Reference(name, run), run.start, 0, 0
    for step, found in enumerate(run.evaluated[1:], 1):
        rows = BETA * rows + (1 - BETA) * run.gradients(x, step)
        root = BETA * root + (1 - BETA) * reference.root.gradient(x, 0, step)
        x = x - lr(step) * reference(rows, list(range(N)), x - lr(step) * rows, root)
        np.testing.assert_allclose(found, x, atol=1e-5)


@pytest.mark.parametrize(("name", "algorithm"), [
    *((name, "byzsgd") for name in ("flame", "foolsgold", "fltrust_root")), ("flame", "collectives"), ("foolsgold", "collectives")])
def test_replicas_that_agree_follow_one_server(name: str, algorithm: str, tmp_path: Path) -> None:
    replicated = {"algorithm": {"byzsgd": {"model_rule": "median"}}, "num_servers": 3} if algorithm == "byzsgd" else {"algorithm": algorithm}
    one = Simulation(tmp_path / "one", {"algorithm": "parameter_server", "aggregator": name, "steps": 3})
    many = Simulation(tmp_path / "many", {**replicated, "aggregator": name, "steps": 3})
    np.testing.assert_allclose(many.evaluated[-1], one.evaluated[-1], atol=1e-6)


def test_flame_under_gossip_equals_the_reference(tmp_path: Path) -> None:
    run = Simulation(tmp_path, {"algorithm": "robust_gossip", "topology": "complete", "aggregator": SPECS["flame"], "steps": 2})
    x = run.starts
    for step in (1, 2):
        x = x - lr(step) * run.gradients(x, step)
        x = np.stack([own + defences.flame(x - own, x) for own in x])
    for own in x:
        assert min(np.abs(own - found).max() for found in run.evaluated[-N - 1 :]) < 1e-5


def configured(conf: dict[str, Any]) -> dict[str, Any]:
    length = {} if "rounds" in conf else {"steps": 3, "algorithm": "parameter_server"}
    return compose(load({"job_name": "job", "mode": "simulate", "job_conf": BASE | length | conf}))


def built(conf: dict[str, Any], folder: Path) -> Algorithm:
    settings, site = Settings.of(configured(conf)), Site(runs_self_check=False)
    with Recorder(folder, "ps") as recorder:
        return build_job(settings, site, build_local(settings, site), Outputs(recorder)).algorithm(records=False)


def test_root_data_is_stratified_and_clean_under_attack(tmp_path: Path) -> None:
    learner = built({"num_byzantine": 1, "byzantine": [0], "attack": "label_flip"}, tmp_path).job.learner
    root, labels = root_learner(learner, ROOT_SAMPLES).batches, learner.data.train_y
    assert len(set(root.samples)) == ROOT_SAMPLES
    assert (labels[root.samples].bincount() - ROOT_SAMPLES * labels.bincount() / len(labels)).abs().max() <= 2
    node = np.array([0])
    assert torch.equal(root.stacked(node, 1)[1][0], labels[root.indices(node, 1)[0]])
    with pytest.raises(SpecError, match="root_samples is 141, and there are 140"):
        root_learner(learner, 141)


def test_a_searching_attack_gets_the_context_of_the_step(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tried: list[Context] = []
    of_mixture = Rule.of_mixture
    monkeypatch.setattr(Rule, "of_mixture", lambda rule, view: tried.append(rule.context) or of_mixture(rule, view))
    run = Simulation(tmp_path, {"algorithm": "parameter_server", "steps": 2, "aggregator": "flame", "num_byzantine": 2,
                                "byzantine": [1, 4], "attack": {"optimal_alie": {"evaluations": 8}}})
    assert tried[-1].nodes.tolist() == [0, 2, 3, 5, 6, 1, 4] and tried[-1].scale == pytest.approx(-lr(2))
    assert tried[-1].model.shape == run.start.shape


def test_private_tensors_are_not_in_the_model_that_flame_clusters(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FedAvg, "private_tensors", staticmethod(lambda module, options: list(dict(module.named_parameters()))[-1:]))
    algorithm = built(FEDAVG | {"aggregator": SPECS["flame"]}, tmp_path)
    job, rows = algorithm.job, torch.randn(5, 12, generator=torch.Generator().manual_seed(0))
    algorithm.supply_context(job.rule, 1, job.theta, {})
    found = algorithm.aggregate(1, Gathered(np.arange(5), rows, {}), 1)
    np.testing.assert_allclose(found, defences.flame(rows.numpy(), (job.theta + rows).double().numpy()), atol=1e-6)
    with pytest.raises(SpecError, match="cannot train as this algorithm's clients do"):
        built(FEDAVG | {"aggregator": "fltrust_root"}, tmp_path).warm_up()


def test_an_algorithm_that_supplies_no_context_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    algorithm = built({"aggregator": "fltrust_root"}, tmp_path)
    monkeypatch.setattr(type(algorithm), "make_root", Algorithm.make_root)
    with pytest.raises(SpecError, match="which this algorithm does not supply"):
        algorithm.warm_up()
    with pytest.raises(SpecError, match="which this algorithm does not supply"):
        algorithm.job.rule(torch.zeros(N, 15))


def test_parts_of_the_model_cannot_share_a_history(tmp_path: Path) -> None:
    algorithm, part = built({"aggregator": "foolsgold"}, tmp_path), Gathered(np.arange(5), torch.eye(5), {})
    with pytest.raises(SpecError, match="one part of it at a time"):
        algorithm.aggregate(1, part, 0)
    assert torch.equal(algorithm.aggregate(1, part, 0, algorithm.job.rule.copy()), aggregation.average(part.rows, 0))


def test_a_users_aggregator_declares_its_context(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "groups" / "aggregator").mkdir(parents=True)
    (tmp_path / "groups" / "aggregator" / "noting.yaml").write_text(
        "_target_: noting_rule.noting\n_needs_: {f: 0, plus: 1}\n_context_: [nodes, model, scale, root]\n")
    (tmp_path / "noting_rule.py").write_text(
        "CALLS = []\n\ndef noting(rows, f, *, nodes, model, scale, root):\n"
        "    CALLS.append((nodes.tolist(), model.clone(), scale, root))\n    return root\n")
    monkeypatch.syspath_prepend(tmp_path)
    simulate(tmp_path / "run", spec=write_spec(tmp_path, "job", BASE | FEDAVG | {"aggregator": "noting"}, 0, allow=["noting_rule"]))
    from noting_rule import CALLS

    (nodes, model, scale, root), (later_nodes, later_model, *_) = CALLS[-2:]
    assert len(nodes) == 5 and nodes != later_nodes and scale == 1
    assert root.any() and torch.equal(later_model, model + root)


GOSSIP = {"algorithm": "robust_gossip", "topology": "complete"}
SEARCHING = {"attack": "optimal_ipm", "num_byzantine": 1}


@pytest.mark.parametrize(("conf", "said"), [
    ({"aggregator": "foolsgold", "pre_aggregator": "nnm"}, "needs the sender of each update, and nnm mixes"),
    *(({**GOSSIP, "aggregator": name}, "robust_gossip aggregates models") for name in ("foolsgold", "rlr", "fltrust_root", {"ctma": {"base": "flame"}})),
    *(({"algorithm": "learn", "aggregator": name}, "both gradients and models") for name in ("flame", "clip_noise")),
    ({"algorithm": "collectives", "aggregator": "fltrust_root"}, "there is no server"),
    ({"algorithm": {"scaffold": ROUND}, "rounds": 2, "aggregator": "fltrust_root"}, "no control variate"),
    ({"algorithm": "byzsgd", "num_servers": 3, "aggregator": "rlr"}, "apply it to their models"),
    ({"algorithm": {"byzsgd": {"model_rule": "flame"}}, "num_servers": 3}, "apply it to their models"),
    ({**GOSSIP, **SEARCHING, "aggregator": "clip_noise"}, "does not know the context"),
    ({"algorithm": "collectives", **SEARCHING, "aggregator": "flame"}, "does not know the context"),
    ({**FEDAVG, "aggregator": {"rlr": {"threshold": 6}}}, "threshold is 6, and at most 5"),
    ({"aggregator": {"fltrust_root": {"root_samples": 141}}}, "there are 140 training samples"),
    ({"aggregator": {"flame": {"noise": -1}}}, "at least 0"),
])
def test_check_refuses(conf: dict[str, Any], said: str) -> None:
    with pytest.raises(KuiperError, match=said):
        configured(conf)
