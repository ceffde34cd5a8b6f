"""On an emulated GPU: large models, the user's own step, alignment, waits, uploads, and the settings of kernels."""

import json
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from kuiper._base.memory import pieces
from kuiper._base.memory.transfer import on_host
from kuiper.data import Dataset
from kuiper.data.prefetch import with_prefetch
from kuiper.data.source import TensorSource
from kuiper.learner import Batches, FlatModel, Learner
from kuiper.models.torchvision_model import resnet18
from kuiper.optim.adam import Adam, AdamW
from kuiper.optim.model_optimizer import ModelOptimizer
from kuiper.optim.torch_optimizer import TorchOptimizer
from tests.emulated_gpu import counted, emulated_gpu
from tests.laws import own_jobs
from tests.support.gpu_jobs import SERVER, losses, spec_of
from tests.support.learners import DATA, HONEST
from tests.support.simulating import simulate

NODE = np.arange(1)
FEDAVG = {"algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 2}}, "num_workers": 2}
LARGE = {"model": {"mlp": {"hidden": [1001, 1001], "norm": "batch"}}, "num_workers": 2, "optimizer": "adam"}


@pytest.mark.parametrize("conf", [SERVER, SERVER | {"algorithm": "all_reduce"}, FEDAVG | {"rounds": 3}], ids=["server", "all_reduce", "fedavg"])
def test_a_large_model_trains_as_on_the_cpu(conf: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its gradients are handed over inside hooks, and most of its tensors begin at odd offsets."""
    monkeypatch.setattr(pieces, "_ON_GPU", 1)  # several pieces, as beyond 2^25 parameters
    spec = spec_of(conf | LARGE, tmp_path)
    expected = losses(simulate(tmp_path / "cpu", spec=spec), "cpu")
    with emulated_gpu():
        assert losses(simulate(tmp_path / "gpu", spec=spec)) == pytest.approx(expected, rel=1e-4)
    assert pieces.is_large(sum(each.numel() for each in load_file(tmp_path / "gpu/ps/model.safetensors").values()))


@pytest.mark.parametrize("conf", [
    {"train_step": own_jobs.own("step"), "task": "classification"},
    {"local_update": own_jobs.own("update"), **FEDAVG, **own_jobs.ROUNDS},
], ids=["train_step", "local_update"])
def test_the_users_own_step_trains_as_on_the_cpu(conf: dict[str, Any], tmp_path: Path) -> None:
    conf = conf | {"model": own_jobs.own("net", norm=True)}
    expected = own_jobs.run(tmp_path, conf)
    with emulated_gpu():
        found = own_jobs.run(tmp_path, conf)
    assert losses(found) == pytest.approx(losses(expected, "cpu"), rel=1e-5)
    torch.testing.assert_close(own_jobs.weights(found), own_jobs.weights(expected))


@pytest.mark.parametrize("buffers", [False, True])
def test_tensors_are_aligned_and_the_flat_vector_keeps_its_layout(buffers: bool) -> None:
    def model(device: str) -> FlatModel:
        torch.manual_seed(0)
        module = nn.Sequential(nn.Conv2d(1, 3, 3), nn.BatchNorm2d(3), nn.Conv2d(3, 5, 2), nn.Flatten(), nn.Linear(5, 3))
        return FlatModel(module, "cross_entropy", device, buffers=buffers)

    on_cpu = model("cpu")
    with emulated_gpu():
        on_gpu = model("cuda")
    tensors = on_gpu.module.state_dict()
    assert [name for name, each in tensors.items() if each.data_ptr() % 16] == []
    assert [each.stride() for each in tensors.values()] == [each.stride() for each in on_cpu.module.state_dict().values()]
    assert on_gpu.slices == on_cpu.slices and torch.equal(on_gpu.theta, on_cpu.theta)


def optimizer_of(name: str, model: FlatModel) -> Any:
    if name.startswith("torch."):
        make = getattr(torch.optim, name.removeprefix("torch."))
        made = TorchOptimizer(make, model.slices, device=model.theta.device, _parameters=model.trainable)
    else:
        made = {"Adam": Adam, "AdamW": AdamW}[name]()
    return ModelOptimizer(made, model.parameters, tuple(part.numel() for part in model.parts)) if model.flags else made


@pytest.mark.parametrize(("name", "unused", "per_step"), [
    ("Adam", "zero", 0), ("AdamW", "zero", 0), ("torch.Adam", "zero", 1), ("torch.AdamW", "zero", 1), ("Adam", "skip", 2),
    ("torch.Adam", "skip", 2),
])
def test_a_local_step_of_resnet18_waits_at_most_twice(name: str, unused: str, per_step: int) -> None:
    images, labels = torch.randn(4, 3, 32, 32), torch.arange(4) % 2
    data = Dataset(images, labels, images, labels, 2, augment=("random_crop", "random_flip"))
    with emulated_gpu():
        model = FlatModel(resnet18((3, 32, 32), 2), "cross_entropy", "cuda", unused_parameters=unused)
        learner = Learner(model, data, Batches(data, [np.arange(4)], 2, 1, HONEST, "cuda"), "sequential")
        optimizer, theta = optimizer_of(name, model), model.theta.clone()
        with counted() as usage:
            learner.updates(theta, NODE, 1, 2, optimizer, 1.0)
    assert usage.waits.total() == 2 * per_step + 1, usage.waits  # one more for the losses of all steps


def test_a_step_inside_gradient_hooks_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces, "LARGE", 1)
    monkeypatch.setattr(pieces, "_ON_GPU", 1)
    monkeypatch.setattr(pieces, "PIECE", 16)
    in_backward, step = [], Adam.step

    def watched(*arguments: Any, **more: Any) -> Any:
        in_backward.append(torch._C._current_graph_task_id() != -1 and arguments[2].is_cuda)
        return step(*arguments, **more)

    monkeypatch.setattr(Adam, "step", watched)
    with emulated_gpu():
        model = FlatModel(nn.Sequential(nn.Linear(6, 9), nn.LayerNorm(9), nn.Linear(9, 4)), "cross_entropy", "cuda")
        learner = Learner(model, DATA, Batches(DATA, [np.arange(20)], 4, 1, HONEST, "cuda"), "sequential")
        with counted() as usage:
            learner.updates(model.theta.clone(), NODE, 1, 3, Adam(), 1.0)
    assert any(in_backward) and usage.waits.total() == 1, usage.waits


@pytest.mark.parametrize("name", ["Adam", "AdamW", "torch.Adam", "torch.NAdam"])
def test_optimizers_step_a_block_of_nodes_as_torch_does(name: str) -> None:
    start, gradients = torch.randn(2, 6), torch.randn(4, 2, 6)
    expected = nn.Parameter(start.clone())
    plain = getattr(torch.optim, name.removeprefix("torch."))([expected])
    for gradient in gradients:
        expected.grad = gradient.clone()
        plain.step()
    with emulated_gpu():
        optimizer = optimizer_of(name, FlatModel(nn.Linear(2, 2), "cross_entropy", "cuda"))
        theta = start.to("cuda")
        state = optimizer.init(theta)
        for gradient in gradients.to("cuda"):
            theta, state = optimizer.step(theta, gradient, state)
        assert all(each.is_cuda for each in state.values())
    torch.testing.assert_close(theta, expected.detach(), rtol=0, atol=1e-6)


def test_small_tensors_of_any_dtype_visit_the_host_with_one_wait() -> None:
    with emulated_gpu():
        columns = torch.zeros(1, 3, dtype=torch.int64, device="cuda")
        tensors = {"flags": torch.zeros(3, dtype=torch.bool, device="cuda"), "count": columns[:, 1], "mean": torch.ones((), device="cuda")}
        with counted() as usage, on_host(tensors) as found:
            found["flags"][1] = True
            found["count"].add_(2**60 + 1)
            found["mean"].div_(4)
    assert usage.waits.total() == 1
    assert (tensors["flags"].tolist(), columns.tolist(), tensors["mean"].item()) == ([False, True, False], [[0, 2**60 + 1, 0]], 0.25)


def test_the_next_batch_is_uploaded_in_the_background(monkeypatch: pytest.MonkeyPatch) -> None:
    class Slow(TensorSource):
        threaded = True

    def batches(data: Dataset, device: str) -> list[Any]:
        source = Batches(data, [np.arange(40)], 4, 1, HONEST, device)
        return [batch for number in range(1, 7) for batch in next(source.walks(NODE, range(number, number + 1)))]

    train, test = Slow(DATA.train_x, DATA.train_y), Slow(DATA.test_x, DATA.test_y)
    data, copied, empty_like = replace(DATA, train_x=train, test_x=test), [], torch.empty_like

    def watched(tensor: torch.Tensor, pin_memory: bool) -> torch.Tensor:
        copied.append(threading.current_thread().name.partition("_")[0])
        return empty_like(tensor, pin_memory=pin_memory)

    expected = batches(data, "cpu")
    monkeypatch.setattr(torch, "empty_like", watched)
    with emulated_gpu(), counted() as usage:
        found = batches(with_prefetch(data, 2), "cuda")
        assert all(x.is_cuda and y.is_cuda for x, y in found)
    assert not usage.waits and copied.count("MainThread") == 4  # two batches, until the node is seen to continue
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


@pytest.mark.parametrize("kind", [nn.LSTM, nn.GRU, nn.RNN])
def test_recurrent_layers_keep_small_gradients_under_bfloat16(kind: type[nn.RNNBase]) -> None:
    class Recurrent(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.first, self.rnn = nn.Linear(3, 3), kind(3, 4, batch_first=True)

        def forward(self, inputs: torch.Tensor) -> torch.Tensor:
            packed = nn.utils.rnn.pack_padded_sequence(self.first(inputs), [5] * 8, batch_first=True)
            return self.rnn(packed)[0].data[-8:].float() * 1e-9  # the gradient is below the range of float16

    torch.manual_seed(0)
    module, inputs, targets = Recurrent(), torch.randn(8, 5, 3), torch.arange(8) % 4
    expected = torch.autograd.grad(nn.functional.cross_entropy(module(inputs), targets), list(module.parameters()))
    with emulated_gpu():
        model = FlatModel(module, "cross_entropy", "cuda", precision=torch.bfloat16)
        found = model.gradients(inputs.to("cuda"), targets.to("cuda"))[1]
    for gradient, exact in zip(found, expected, strict=True):
        assert (gradient - exact).norm() < 0.05 * exact.norm()


def test_a_recurrent_model_passes_the_self_check_under_bfloat16(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with emulated_gpu():
        run_dir = own_jobs.run(tmp_path, {"model": own_jobs.own("Recurrent"), "precision": "bfloat16",
                                          "optimizer": {"_target_": "torch.optim.Adam", "eps": 1e-16}})
    assert np.isfinite(losses(run_dir)).all() and "self_check" not in caplog.text


@pytest.fixture
def restored_settings(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name in ("allow_tf32", "benchmark", "deterministic"):
        monkeypatch.setattr(torch.backends.cudnn, name, getattr(torch.backends.cudnn, name))
    monkeypatch.setenv("CUBLAS_WORKSPACE_CONFIG", "")
    monkeypatch.delenv("CUBLAS_WORKSPACE_CONFIG")
    yield
    torch.backends.cuda.matmul.allow_tf32 = False
    torch.use_deterministic_algorithms(False)


@pytest.mark.parametrize(("conf", "enabled"), [
    ({}, "cudnn_conv_tf32 cudnn_rnn_tf32"),
    ({"tf32": True, "cudnn_benchmark": True}, "matmul_tf32 cudnn_conv_tf32 cudnn_rnn_tf32 cudnn_benchmark"),
    ({"tf32": False, "deterministic": True}, "cudnn_deterministic deterministic_algorithms"),
])
def test_the_spec_sets_tf32_and_cudnn(conf: dict[str, Any], enabled: str, tmp_path: Path, restored_settings: None) -> None:
    with emulated_gpu():
        run_dir = simulate(tmp_path / "run", spec=spec_of(SERVER | conf, tmp_path))
    found = json.loads((run_dir / "environment.json").read_text())["gpu"]
    assert {name for name, value in found.items() if value is True} == {"cudnn_enabled", "matmul_bf16_reduction", *enabled.split()}
    assert found["variables"]["CUBLAS_WORKSPACE_CONFIG"] == (":4096:8" if conf.get("deterministic") else None)
