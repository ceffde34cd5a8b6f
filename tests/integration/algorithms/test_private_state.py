"""A user's FedPer: clients keep a private head and their optimizer's state, and are scored with that head."""

import copy
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch.nn.functional import cross_entropy

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import events, manager, write_spec
from tests.support.resuming import forget_last_checkpoint
from tests.support.simulating import simulate

FEDPER = '''\
from kuiper.algorithms.federated import FedAvg


class FedPer(FedAvg):
    """Average the base layers. Each client keeps its own head (Arivazhagan et al. 2019)."""

    keeps_optimizer_state = True

    def __init__(self, job, *, head, **options):
        super().__init__(job, **options)

    @staticmethod
    def private_tensors(module, options):
        head = options["head"]
        return [name for name, _ in module.get_submodule(head).named_parameters(prefix=head)]
'''
VARIANTS = '''
import os
from kuiper.algorithms.federated import FedBuff, FedDyn
from fedper import FedPer

class Stateless(FedPer):
    keeps_optimizer_state = False

class Named(FedPer):
    private_tensors = staticmethod(lambda module, options: options["head"].split())

class Dynamic(FedPer, FedDyn):
    pass

class Buffered(FedPer, FedBuff):
    def __init__(self, job, *, clients_per_round, overcommit, **options):
        super().__init__(job, **options)

class Crashing(FedPer):
    def train(self, row, nodes, step, own):
        if step == 4 and 0 in nodes and not self.job.checkpoints.step:
            os._exit(9)
        return super().train(row, nodes, step, own)
'''
N, ROUNDS, HEAD = 4, 5, ("3.weight", "3.bias")
CONF = {
    "num_workers": N, "rounds": ROUNDS, "batch_size": 8, "eval_interval": 3, "scores": ["nodes"], "engine": "sequential",
    "dataset": {"synthetic": {"samples": 160, "test_samples": 320, "features": 5, "classes": 3, "noise": 2.0}},
    "partition": {"dirichlet": {"alpha": 0.5}}, "model": {"mlp": {"hidden": [6]}}, "checkpoint_interval": 2,
    "optimizer": {"sgd": {"lr": 0.05, "momentum": 0.9}},
}


def spec(folder: Path, variant: str = "", options: dict | None = None, keys: dict | None = None, **conf: Any) -> Path:
    (folder / "groups/algorithm").mkdir(parents=True)
    (folder / "fedper.py").write_text(FEDPER)
    (folder / "fedper_variants.py").write_text(VARIANTS)
    target = f"fedper_variants.{variant}" if variant else "fedper.FedPer"
    (folder / "groups/algorithm/fedper.yaml").write_text(f'defaults: [fedavg, _self_]\n_target_: {target}\nhead: "3"\n')
    algorithm = {"fedper": {"clients_per_round": 3, "overcommit": 1.0, "local_steps": 3, **(options or {})}}
    return write_spec(folder, "job", {**CONF, "algorithm": algorithm, **conf}, 2, allow=["fedper", "fedper_variants"], **keys or {})


def heads(run: Path) -> dict[str, torch.Tensor]:
    return {name: each for path in run.glob("*/private.safetensors") for name, each in load_file(path).items()}


def results(run: Path, *of_steps: str) -> list[Any]:
    scores = ("step", "loss", "top_1", "nodes_mean", "nodes_worst", "digest")
    return [
        [[line[name] for name in scores] for line in events(run, "evaluation")],
        [[line[name] for name in ("loss", "clients", *of_steps)] for line in events(run, "step")],
        {name: each.tolist() for name, each in heads(run).items()},
    ]


@pytest.mark.parametrize(("variant", "options", "conf"), [
    ("", {}, {}), ("", {}, {"engine": "batched"}), ("", {"local_epochs": 1.0}, {}), ("Stateless", {}, {}),
    ("", {}, {"optimizer": {"adam": {"lr": 0.01}}}), ("Named", {"head": "1.bias"}, {}), ("Named", {"head": " "}, {}),
    ("Dynamic", {"local_epochs": 1.0}, {}),
])
def test_training_and_scores_equal_a_plain_loop(variant: str, options: dict, conf: dict, tmp_path: Path) -> None:
    path = spec(tmp_path, variant, options, **conf)
    run, builder = simulate(spec=path), PartBuilder(compose(load(path, simulate=True), True))
    learner = builder.learner()
    data, shards = learner.data, builder.shards(learner.data)
    private = options["head"].split() if "head" in options else HEAD
    initial = builder.module(data.shape, data.classes, {})
    shared = {name: each for name, each in initial.state_dict().items() if name not in private}
    models = [copy.deepcopy(initial) for _ in range(N)]
    optimizers = [torch.optim.Adam(model.parameters(), 0.01) if "optimizer" in conf
                  else torch.optim.SGD(model.parameters(), 0.05, 0.9) for model in models]
    alpha = 0.01 if variant == "Dynamic" else 0.0
    *drifts, mean_drift = (dict.fromkeys(shared, 0.0) for _ in range(N + 1))
    for done, line in enumerate(events(run, "step")):
        mean = dict.fromkeys(shared, 0.0)
        for client in line["clients"]:
            model, optimizer, drift = models[client], optimizers[client], drifts[client]
            model.load_state_dict(shared, strict=False)
            if variant == "Stateless":
                optimizer.state.clear()
            steps = -(-len(shards[client]) // 8) if "local_epochs" in options else 3
            for step in range(1, steps + 1):
                index = learner.batches.indices(np.array([client]), done * steps + step).ravel()
                optimizer.zero_grad()
                penalty = sum(((w - shared[name]) ** 2 / 2 + drift[name] * w).sum()
                              for name, w in model.named_parameters() if name in shared)
                (cross_entropy(model(data.train_x[index]), data.train_y[index]) + alpha * penalty).backward()
                optimizer.step()
            for name in shared:
                update = model.state_dict()[name] - shared[name]
                drift[name] += update
                mean[name] += update * len(shards[client]) / sum(len(shards[k]) for k in line["clients"])
        for name in shared:
            mean_drift[name] += 3 / N * mean[name]
            shared[name] += mean[name] + (mean_drift[name] if alpha else 0)

    saved = load_file(run / "ps/model.safetensors")
    torch.testing.assert_close({name: saved[name] for name in shared}, shared)
    torch.testing.assert_close(heads(run), {f"{k}/{name}": models[k].state_dict()[name] for k in range(N) for name in private})
    losses, accuracies = [], []
    for model, shard in zip(models, shards):
        model.load_state_dict(shared, strict=False)
        losses.append(cross_entropy(model(data.test_x), data.test_y).item())
        accuracies.append(100 * (model(data.train_x[shard]).argmax(1) == data.train_y[shard]).float().mean().item())
    last = events(run, "evaluation")[-1]
    assert [last[name] for name in ("step", "loss", "nodes_mean", "nodes_worst")] == pytest.approx(
        [ROUNDS, np.mean(losses), np.mean(accuracies), min(accuracies)], rel=1e-5)


@pytest.mark.quick
def test_heads_are_not_sent_and_scoring_is_free(tmp_path: Path) -> None:
    often, seldom = (simulate(spec=spec(tmp_path / str(n), eval_interval=n, devices="lognormal")) for n in (1, 5))
    assert results(often, "clock", "bytes_in", "bytes_out")[1:] == results(seldom, "clock", "bytes_in", "bytes_out")[1:]
    fedavg = simulate(spec=spec(tmp_path / "all shared", "Named", {"head": " "}))
    for name in ("bytes_in", "bytes_out"):  # 3 clients, a head of 6 x 3 + 3 values, 4 bytes each
        assert events(fedavg, "step")[1][name] - events(often, "step")[1][name] == 3 * 21 * 4


@pytest.mark.parametrize(("variant", "options", "conf"), [
    ("", {}, {}),
    ("Named", {"head": "2.weight 2.running_mean", "overcommit": 1.3}, {
        "model": {"mlp": {"hidden": [6], "norm": "batch"}}, "buffers": "aggregate", "clock": "virtual",
        "devices": "lognormal", "compressor": {"power_sgd": {"rank": 1}}, "aggregator": "median", "num_byzantine": 1,
        "attack": {"min_max": {"knowledge": "own", "batches": 2}}, "validation": 0.1}),
])
def test_processes_and_resumed_runs_equal_the_simulation(variant: str, options: dict, conf: dict, tmp_path: Path) -> None:
    path, costs = spec(tmp_path, variant, options, **conf), ("clock", "bytes_in", "bytes_out") if conf else ()
    job = forked.Forked(path, simulate=True)
    expected = results(job.succeeded(), *costs)
    assert len(expected[2]) == 2 * len({client for _, clients, *_ in expected[1] for client in clients}) > 2 * 2
    for each in (job, forked.Forked(path)):
        assert results(each.succeeded(), *costs) == expected
        forget_last_checkpoint(each.run_dir)
        for file in [*each.run_dir.glob("*/checkpoint/4.checkpoint"), *each.run_dir.glob("*/private.safetensors")]:
            file.unlink()
        each.resume()
        assert results(each.run_dir, *costs) == expected


def test_a_lost_process_stops_the_job_and_resume_restores_its_heads(tmp_path: Path) -> None:
    everyone = {"clients_per_round": N}
    job = forked.Forked(spec(tmp_path / "crash", "Crashing", everyone, {"on_failure": {"tolerate": 1}}))
    assert job.codes[0] and "held the private tensors of 2 clients" in (job.run_dir / "ps/log").read_text()
    job.resume()
    assert results(job.run_dir) == results(forked.follow(spec(tmp_path / "whole", "", everyone), simulate=True))


def test_check_lists_the_private_tensors(tmp_path: Path) -> None:
    done = manager("check", str(spec(tmp_path)), "--build")
    assert "private    21 values: 3.weight, 3.bias" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize(("variant", "options", "conf", "message"), [
    ("Named", {"head": "fc.bias"}, {}, "'fc.bias' is not a trainable parameter"),
    ("", {"head": ""}, {}, "all trainable parameters are private"),
    ("", {}, {"save_model": "best"}, "save_model: best"),
    ("", {}, {"eval_at_bytes": [1000]}, "eval_at_bytes"),
    ("", {}, {"scores": ["confusion"]}, "scores: confusion"),
    ("Buffered", {}, {}, "asynchronous clients"),
])
def test_unsupported_jobs_are_refused(variant: str, options: dict, conf: dict, message: str, tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=message):
        simulate(spec=spec(tmp_path, variant, options, **conf))
