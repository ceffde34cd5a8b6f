"""On an emulated GPU, rounding refuses no correct job, and the self-checks still catch wrong ones."""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import torch

from kuiper._base.kernel_settings import exact_kernels, settings_restored
from kuiper.aggregation import batched
from kuiper.aggregation.rlr import rlr
from kuiper.errors import JobFailed, SpecError
from kuiper.learner.device import gpu_settings
from kuiper.runtime.checks import gpu_start
from tests.emulated_gpu import emulated_gpu, unordered_convolutions
from tests.laws.own_jobs import configure, own, run, weights
from tests.support.building import PartBuilder
from tests.support.gpu_jobs import losses

ADAM = {"_target_": "torch.optim.Adam", "lr": 0.001}
FLIPPED = {"num_workers": 3, "num_byzantine": 1, "f": 0, "attack": "label_flip"}
NOISES = {
    "cuDNN": {"share": 1.0},
    "cuDNN, at times": {"share": 0.3},
    "no deterministic form": {"share": 1.0, "always": True},
    "no deterministic form, at times": {"share": 0.3, "always": True},
    "no deterministic form, rarely": {"share": 0.1, "always": True},
}


@pytest.fixture(autouse=True)
def _settings() -> Iterator[None]:
    with settings_restored():
        yield


def verdict(config: dict[str, Any], seed: int, **noise: Any) -> str:
    builder = PartBuilder(config | {"conf": config["conf"] | {"seed": seed}})
    try:
        with emulated_gpu(), unordered_convolutions(seed, **noise):
            found = builder.checked("cuda").verdict
    except SpecError as error:
        return error.message
    return "unchecked" if found.unchecked else "passed" if found.shortcuts else "without shortcuts"


@pytest.mark.parametrize("first", range(0, 100, 5))
@pytest.mark.parametrize("noise", NOISES)
def test_nondeterministic_gradients_refuse_no_correct_job(noise: str, first: int, tmp_path: Path) -> None:
    """The gradient of a bias before BatchNorm is only rounding error, which Adam turns into steps of full size."""
    config = configure(tmp_path, {"model": own("biased_net"), "optimizer": ADAM})
    found = Counter(verdict(config, seed, **NOISES[noise]) for seed in range(first, first + 5))
    print(noise, dict(found))
    assert set(found) <= ({"passed", "unchecked"} if NOISES[noise].get("always") else {"passed"}), found


def test_one_low_estimate_of_the_rounding_error_refuses_no_correct_job(tmp_path: Path) -> None:
    config = configure(tmp_path, {"model": own("biased_net"), "optimizer": ADAM})
    assert verdict(config, 57, **NOISES["no deterministic form, rarely"]) in ("passed", "unchecked")


@pytest.mark.parametrize(("conf", "always", "says"), [
    ({"loss": own("Annealed")}, False, "after another node has trained"),
    ({"loss": own("Annealed")}, True, "after another node has trained"),
    ({"optimizer": own("Hidden", lr=0.1)}, True, "changes 0.weight differently"),
    ({"algorithm": "no_comm", "optimizer": own("Hidden", lr=0.1), "local_update": own("update")}, True, "0.weight differs"),
    (FLIPPED | {"train_step": own("without_labels")}, False, "not the gradient"),
])
def test_wrong_jobs_are_still_refused(conf: dict[str, Any], always: bool, says: str, tmp_path: Path) -> None:
    torch.backends.cuda.matmul.allow_tf32 = True
    assert says in verdict(configure(tmp_path, conf), 1, always=always)


def test_a_fault_in_scoring_is_still_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kuiper.learner.evaluation.evaluate.estimate_statistics", lambda *_: [])  # not for the plain loop
    conf = {"model": own("net", norm=True), "buffers": "reestimate", "train_step": own("step")}
    assert "fails: the score" in verdict(configure(tmp_path, conf), 1, always=True)


def test_tf32_refuses_no_correct_aggregator(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with emulated_gpu():
        run_dir = run(tmp_path, {"num_workers": 3, "aggregator": own("mixed_mean"), "tf32": True})
    assert losses(run_dir) and "WARNING" not in caplog.text and torch.backends.cuda.matmul.allow_tf32


def test_a_small_difference_from_the_cpu_only_warns(caplog: pytest.LogCaptureFixture) -> None:
    def compare(error: float) -> None:
        with emulated_gpu():
            gpu_start._compare("aggregator own", lambda rows: rows + error * rows.is_cuda, [torch.ones(2, 3)])

    compare(0.001)
    assert "aggregator own differs on the GPU" in caplog.text
    with pytest.raises(JobFailed, match="aggregator own differs on the GPU"):
        compare(0.1)


@pytest.mark.parametrize("setting", [
    "", "torch.backends.cudnn.allow_tf32 = False", "torch.set_float32_matmul_precision('medium')",
    "torch.backends.cuda.matmul.fp32_precision = 'tf32'", "torch.backends.cudnn.conv.fp32_precision = 'ieee'",
    "torch.backends.cudnn.benchmark = True", "torch.set_deterministic_debug_mode('error')",
])
def test_the_checks_leave_the_users_settings_as_they_were(setting: str) -> None:
    has_precision = hasattr(torch.backends.cuda.matmul, "fp32_precision")
    if "fp32_precision" in setting and not has_precision:
        pytest.skip("this PyTorch has no fp32_precision")

    def settings() -> list[Any]:
        on_cpu = torch.backends.mkldnn.matmul.fp32_precision if has_precision else torch.get_float32_matmul_precision()
        return [gpu_settings(), batched.multiplies_in_tf32(), on_cpu, torch.get_deterministic_debug_mode()]

    exec(setting)
    with emulated_gpu():
        before = settings()
        with exact_kernels(torch.device("cuda")):
            assert not (batched.multiplies_in_tf32() or gpu_settings()["cudnn_conv_tf32"]) and gpu_settings()["cudnn_deterministic"]
        assert settings() == before


@pytest.mark.parametrize("threshold", [41, 47, 55, 61])
def test_rlr_keeps_a_sign_that_leads_by_exactly_the_threshold(threshold: int) -> None:
    rows = torch.tensor([1.0, -1.0, 1.0]).repeat(threshold, 1)
    rows[0, 2] = 0
    with emulated_gpu():
        assert rlr(rows.to("cuda"), 0, threshold=threshold).sign().tolist() == [1, -1, -1]


@pytest.mark.parametrize("conf", [
    {"loss": {"_target_": "torch.nn.functional.cross_entropy", "weight": [1, 2, 3, 4]}},
    {"model": {"convnet": {"norm": "batch", "dropout": 0}}, "dataset": own("data", kind="large"), "engine": "batched", "num_workers": 2},
    {"model": own("pointwise_net"), "engine": "batched", "num_workers": 2},
], ids=["class weights of a function", "batched BatchNorm", "batched BatchNorm after a 1x1 convolution"])
def test_a_job_trains_as_on_the_cpu(conf: dict[str, Any], tmp_path: Path) -> None:
    expected = run(tmp_path, conf)
    with emulated_gpu():
        found = run(tmp_path, conf)
    torch.testing.assert_close(weights(found), weights(expected), rtol=0, atol=1e-4)
