"""Every choice of the registry gives on an emulated GPU what it gives on the CPU: simulated, resumed, and over the mesh."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from kuiper import registry
from kuiper.data import Dataset
from kuiper.data.augment import AUGMENTATIONS
from kuiper.runtime.build import data
from tests.emulated_gpu import DeviceError, counted, emulated_gpu
from tests.support import collective, forked, tasks, virtual
from tests.support.families import FAMILIES, NORMALISED
from tests.support.gpu_jobs import ATTACKED, SERVER, Conf, be_on_gpu, losses, spec_of
from tests.support.jobs import answered
from tests.support.resuming import forget_last_checkpoint
from tests.support.simulating import simulate

GOSSIP = {**ATTACKED, "algorithm": "robust_gossip", "topology": "complete"}
FEDERATED = {"algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 2}}, "num_workers": 6, "rounds": 3,
             "clock": "virtual"}
IMAGES = {**SERVER, "num_workers": 1, "batch_size": 4, "dataset": "cifar10", "optimizer": {"sgd": {"lr": 0.001}}}
MASKED = {**SERVER, "dataset": {"user_texts": {"root": "/made/up"}}, "partition": "natural", "scores": ["nodes"]}
TAGGED = {**SERVER, "dataset": {"stackoverflow_tags": {"root": "/made/up"}}, "partition": "iid"}
GROUPS = {
    "server": (SERVER, "compressor optimizer"),
    "anytime": (SERVER | {"optimizer": "anytime"}, "worker_momentum"),
    "choco": (FAMILIES["choco"], "compressor"),
    "attacked": (ATTACKED, "aggregator pre_aggregator attack"),
    "gossip": (GOSSIP, "aggregator pre_aggregator attack optimizer"),
    "federated": (FEDERATED, "compressor optimizer selector server_optimizer local_dp"),
}
"""A job, and the groups of which it takes each choice in turn."""
NOT_FOR_MODELS = ("fltrust_root", "foolsgold", "rlr", "sign_majority")
"""Aggregators that gossip refuses. The job "attacked" runs them."""
VIRTUAL = {f"virtual-{name}": conf | {"clock": "virtual"} for name, conf in (virtual.STARS | virtual.QUORUMS).items()}


def jobs() -> Iterator[tuple[str, Conf]]:
    yield from (FAMILIES | VIRTUAL).items()
    yield "relay_sgd-alone", {**SERVER, "algorithm": "relay_sgd", "topology": "chain", "num_workers": 1}
    for kind, (conf, groups) in GROUPS.items():
        for group in groups.split():
            for choice, about in registry.table(group).items():
                if conf is GOSSIP and choice in NOT_FOR_MODELS:
                    continue
                if about.get("_averages_factors_"):  # only all_reduce takes it; see FAMILIES
                    continue
                if conf is GOSSIP or about.get("_acts_on_") != "neighbours":
                    yield f"{kind}-{group}-{choice}", conf | {group: answered(choice)}
    for model, about in registry.table("model").items():
        if "_requires_" in about:  # needs an extra, and files
            continue
        texts = TAGGED if model == "bag_of_words" else MASKED
        yield f"model-{model}", (texts if about.get("_inputs_") == "tokens" else IMAGES) | {"model": model}
    for model in ("lstm", "transformer"):
        yield f"tags-{model}", TAGGED | {"model": model}
        yield f"next-{model}", SERVER | {"model": model, "dataset": {"synthetic_text": {"test_samples": 20}}}
    for engine in ("sequential", "batched"):
        for task, (conf, *_) in tasks.JOBS.items():
            yield f"{engine}-{task}", {**FEDERATED, "engine": engine, "selector": "oort", "model": "softmax", **conf}
        for buffers in ("reestimate", "aggregate", "local"):
            yield f"{engine}-{buffers}", {**GOSSIP, **NORMALISED, "engine": engine, "buffers": buffers}
        yield f"{engine}-augmented", {**IMAGES, "engine": engine, "model": "softmax"}
    yield "scores", {**FEDERATED, "scores": ["per_class", "confusion", "nodes"], "validation": 0.1, "save_model": "best"}


JOBS = dict(jobs())
PLACED = FAMILIES | VIRTUAL | {name: conf for name, conf in JOBS.items() if "compressor" in conf} | {
    "collective-server": collective.ROBUST | {"transport": "collective"},
    "collective-all_reduce": collective.ALL_REDUCE | {"transport": "collective"},
}


@pytest.fixture(autouse=True)
def made_up_samples(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the data sets that need files; the images get every augmentation."""
    rng, clients, read = np.random.default_rng(0), torch.arange(12) % 3, data.read_dataset
    images = torch.from_numpy(rng.standard_normal((12, 3, 32, 32), np.float32))
    texts, tags = torch.from_numpy(rng.integers(20, size=(12, 8))), torch.eye(3)[clients]
    made = {
        "cifar10": Dataset(images, clients, images, clients, 3, augment=tuple(AUGMENTATIONS)),
        "user_texts": Dataset(texts, texts, texts, texts, 20, masked=0.3, train_clients=clients, test_clients=clients),
        "stackoverflow_tags": Dataset(texts, tags, texts, tags, 3, tokens=20),
    }
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "laws")  # for plain_pytorch
    monkeypatch.setattr(data, "read_dataset", lambda settings, site: made.get(settings.conf["dataset"]["_name_"]) or read(settings, site))


@pytest.mark.parametrize("job", JOBS)
def test_a_simulation_and_its_resumption(job: str, tmp_path: Path) -> None:
    spec = spec_of(JOBS[job], tmp_path)
    expected = losses(simulate(tmp_path / "cpu", spec=spec), "cpu")
    with emulated_gpu():
        whole = losses(simulate(tmp_path / "gpu", spec=spec))
        forget_last_checkpoint(tmp_path / "gpu")
        resumed = losses(simulate(tmp_path / "gpu", spec=spec, resume=True))
    assert whole == pytest.approx(expected, rel=1e-5)
    assert resumed == whole


@pytest.mark.parametrize("job", PLACED)
def test_processes_and_their_resumption(job: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    spec = spec_of(PLACED[job], tmp_path, processes=2)
    expected = losses(forked.follow(spec), "cpu")
    monkeypatch.setattr(forked, "be", be_on_gpu)
    run = forked.Forked(spec)
    whole = losses(run.succeeded())
    forget_last_checkpoint(run.run_dir)
    run.resume()
    assert whole == pytest.approx(expected, rel=1e-5)
    assert losses(run.run_dir) == whole


REFUSED: dict[str, Callable[[torch.Tensor, torch.Tensor], object]] = {
    "sum": lambda gpu, cpu: gpu + cpu,
    "scalar of the GPU": lambda gpu, cpu: gpu.sum() * cpu,
    "array": lambda gpu, cpu: gpu * cpu.numpy(),
    "numpy": lambda gpu, cpu: gpu[1:].numpy(),
    "asarray": lambda gpu, cpu: np.asarray(gpu),
    "index": lambda gpu, cpu: cpu[gpu.long()],
    "index_select": lambda gpu, cpu: gpu.index_select(0, cpu.long()),
    "index_put": lambda gpu, cpu: gpu.__setitem__([0, 1], cpu),
    "generator": lambda gpu, cpu: gpu.normal_(generator=torch.Generator()),
    "misaligned": lambda gpu, cpu: torch.nn.functional.batch_norm(gpu[:, None], None, None, bias=gpu[1:], training=True),
    "in a hook": lambda gpu, cpu: backward_with_hook(gpu, lambda gradient: gradient + cpu),
}


def backward_with_hook(tensor: torch.Tensor, hook: Callable[[torch.Tensor], Any]) -> None:
    tensor.requires_grad_().register_hook(hook)
    tensor.square().sum().backward()


@pytest.mark.parametrize("call", REFUSED)
def test_the_emulation_refuses_what_cuda_does(call: str) -> None:
    with emulated_gpu(), pytest.raises(DeviceError):
        REFUSED[call](torch.ones(2, device="cuda"), torch.ones(2))


def test_the_emulation_copies_what_moves() -> None:
    cpu = torch.ones(2)
    with emulated_gpu():
        gpu = cpu.to("cuda").mul_(cpu.sum())
        gpu.cpu().zero_()
        assert gpu[cpu.long()].is_cuda and gpu.to("cuda") is gpu
    assert cpu.tolist() == [1, 1] and gpu.tolist() == [2, 2]


WAITS: dict[str, tuple[int, Callable[[torch.Tensor, torch.Tensor], object]]] = {
    "item": (1, lambda gpu, cpu: gpu.sum().item()),
    "to the host": (1, lambda gpu, cpu: cpu.copy_(gpu)),
    "to the GPU": (1, lambda gpu, cpu: cpu.to("cuda")),
    "from pageable memory": (1, lambda gpu, cpu: cpu.to("cuda", non_blocking=True)),
    "from pinned memory": (0, lambda gpu, cpu: cpu.pin_memory().to("cuda", non_blocking=True)),
    "from a list": (1, lambda gpu, cpu: gpu.new_tensor([1.0])),
    "mask": (1, lambda gpu, cpu: gpu[gpu > 0]),
    "index on the GPU": (0, lambda gpu, cpu: gpu[gpu.long()]),
    "address": (0, lambda gpu, cpu: gpu.data_ptr()),
    "in a hook": (1, lambda gpu, cpu: backward_with_hook(gpu, lambda gradient: gradient * gradient.cpu().sum().item())),
}


@pytest.mark.parametrize("call", WAITS)
def test_the_emulation_counts_waits(call: str) -> None:
    with emulated_gpu():
        gpu = torch.ones(2, device="cuda")
        with counted() as usage:
            WAITS[call][1](gpu, torch.ones(2))
    assert usage.waits.total() == WAITS[call][0]
