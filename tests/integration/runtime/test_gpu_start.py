"""A process on an emulated GPU records its settings, checks itself against the CPU, and trains recurrent layers."""

import json
import random
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch import Tensor, nn

from kuiper import aggregation, registry
from kuiper.aggregation import batched
from kuiper.compression import TopK
from kuiper.config import compose
from kuiper.config.load import load
from kuiper.errors import JobFailed
from kuiper.learner import FlatModel
from kuiper.runtime.build.settings import Settings
from kuiper.runtime.checks import gpu_start
from tests.emulated_gpu import emulated_gpu
from tests.support import counting_rules
from tests.support.building import wrapping_modules
from tests.support.gpu_jobs import ATTACKED, SERVER, losses, spec_of
from tests.support.jobs import answered, events
from tests.support.simulating import simulate


def start(conf: dict[str, Any], folder: Path, parameters: int = 100) -> dict[str, Any]:
    """Start on the GPU; return the settings that are recorded."""
    path = folder / "environment.json"
    path.write_text("{}")
    settings = Settings.of(compose.compose(load(spec_of(conf, folder), simulate=True), True))
    with emulated_gpu():
        gpu_start.start_on_gpu(settings, parameters, path)
    return json.loads(path.read_text())["gpu"]


def test_settings_are_recorded_as_the_users_code_leaves_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def tuned(build: Any, *arguments: Any) -> nn.Module:
        monkeypatch.setattr(torch.backends.cudnn, "benchmark", True)
        monkeypatch.setattr(torch.backends.cudnn, "allow_tf32", False)
        return build(*arguments)

    names = ("matmul_tf32", "cudnn_conv_tf32", "cudnn_rnn_tf32", "cudnn_benchmark", "cudnn_deterministic")
    assert [start(SERVER, tmp_path)[name] for name in names] == [False, True, True, False, False]  # torch's defaults
    with emulated_gpu(), wrapping_modules(tuned):
        run_dir = simulate(tmp_path / "run", spec=spec_of(SERVER, tmp_path))
    found = json.loads((run_dir / "environment.json").read_text())
    assert [found["gpu"][name] for name in names] == [False, False, False, True, False] and found["python"]


def test_a_wrong_aggregator_stops_the_job_before_its_first_step(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batched, "_of_sorted", lambda values, *_: values[0])
    with emulated_gpu(), pytest.raises(JobFailed, match=r"self-check: aggregator median differs on the GPU \(cuda: emulated"):
        simulate(tmp_path / "run", spec=spec_of(ATTACKED, tmp_path))
    assert not events(tmp_path / "run", "step")


@pytest.mark.parametrize(("method", "fault", "said"), [
    ("decode_batch", lambda self, data, nodes, step, width: data.new_zeros(len(data), width), "differs"),
    ("encode_batch", lambda self, rows, nodes, step: rows.numpy(), "works on the CPU and fails"),
])
def test_a_wrong_compressor_stops_the_job(method: str, fault: Any, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TopK, method, fault)
    with pytest.raises(JobFailed, match=f"self-check: compressor top_k {said}"):
        start(SERVER | {"compressor": "top_k"}, tmp_path)


def test_a_rule_that_needs_more_rows_is_checked_with_those_of_the_job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batched, "combine", lambda rows, *_: rows[:1])
    with pytest.raises(JobFailed, match="aggregator multi_krum differs"):
        start(ATTACKED | {"num_workers": 20, "aggregator": {"multi_krum": {"m": 15}}}, tmp_path)


@pytest.mark.parametrize("name", aggregation.names())
@pytest.mark.parametrize("pre", [[], *aggregation.pre_names()])
def test_no_aggregator_raises_a_false_alarm(name: str, pre: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    pres, rule = [registry.chosen("pre_aggregator", pre)] if pre else [], registry.chosen("aggregator", name)
    if registry.trust_conflict(pres, rule)[0] or registry.sender_conflict(pres, rule)[0]:
        pytest.skip("not a valid job")
    start(ATTACKED | {"aggregator": answered(name), "pre_aggregator": pre, "num_workers": 14 if pre == "bucketing" else 7}, tmp_path, parameters=10**6)
    assert "not checked" not in caplog.text


def test_the_check_leaves_the_global_generators_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    def noisy(rows: Tensor, *_: Any) -> Tensor:
        return rows[0] + torch.rand(()) + np.random.rand() + random.random()

    def draws(between: Any) -> Tensor:
        torch.manual_seed(1), np.random.seed(1), random.seed(1)
        between()
        return noisy(torch.zeros(1))

    monkeypatch.setattr("kuiper.aggregation.kernels.statistic", noisy)
    assert draws(lambda: start(ATTACKED, tmp_path)) == draws(lambda: None)
    assert "aggregator median was not checked against the CPU: it draws" in caplog.text


def test_the_check_leaves_the_global_variables_of_an_aggregator_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr(counting_rules, "calls", 0)
    conf = {"algorithm": "parameter_server", "dataset": "digits", "model": "mlp", "num_workers": 3, "steps": 3, "device": "cuda",
            "aggregator": {"_target_": f"{counting_rules.__name__}.mean_with_global"}}
    with emulated_gpu():
        simulate(tmp_path, conf, allow=[counting_rules.__name__])
    assert counting_rules.calls == 3 and "CPU" not in caplog.text


def test_the_check_does_not_change_the_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    conf = ATTACKED | {"aggregator": "centered_clipping", "pre_aggregator": "bucketing", "compressor": "qsgd"}
    with emulated_gpu():
        checked = losses(simulate(tmp_path / "checked", spec=spec_of(conf, tmp_path)))
        monkeypatch.setattr(gpu_start, "_compare", lambda *_: None)
        assert losses(simulate(tmp_path / "unchecked", spec=spec_of(conf, tmp_path))) == checked


class Recurrent(nn.Module):
    def __init__(self, kind: type[nn.RNNBase], flattens: bool) -> None:
        super().__init__()
        self.rnn, self.flattens = kind(3, 4, 2, batch_first=True), flattens

    def forward(self, inputs: Tensor) -> Tensor:
        if self.flattens:
            self.rnn.flatten_parameters()
        return self.rnn(inputs)[0][:, -1]


@pytest.mark.parametrize("kind", [nn.LSTM, nn.GRU, nn.RNN])
@pytest.mark.parametrize("flattens", [True, False], ids=["in forward", "after functional_call"])
def test_recurrent_layers_follow_the_flat_vector(kind: type[nn.RNNBase], flattens: bool) -> None:
    torch.manual_seed(0)
    plain, module, inputs, targets = Recurrent(kind, False), Recurrent(kind, flattens), torch.randn(8, 5, 3), torch.arange(8) % 4
    module.load_state_dict(plain.state_dict())
    optimizer = torch.optim.SGD(plain.parameters(), lr=1.0)
    for _ in range(3):
        optimizer.zero_grad()
        nn.functional.cross_entropy(plain(inputs), targets).backward()
        optimizer.step()
    with emulated_gpu():
        model, inputs, targets = FlatModel(module, "cross_entropy", "cuda"), inputs.to("cuda"), targets.to("cuda")
        for _ in range(3):
            model.theta -= torch.cat([part.flatten() for part in model.gradients(inputs, targets)[1]])
            if not flattens:
                model.forward(inputs, model.unflatten(model.theta.clone()))
    torch.testing.assert_close(model.theta, nn.utils.parameters_to_vector(plain.parameters()))
