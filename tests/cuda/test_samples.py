"""`local_data` is on the CPU. `sample_device: cpu` puts `batches` there too, and the errors without it name the key."""

import pytest
import torch

from tests.cuda.jobs import ALLOW, COHORT, DIGITS, assert_like_on_cpu, losses, own, report_of, run_on
from tests.laws.own_jobs import weights
from tests.support.jobs import events

SHORT = DIGITS | {"rounds": 2}
CODE = {
    **{f"evaluate with {habit}": {"evaluate": own("score", habit=habit)} for habit in ("workers", "pinning", "numpy", "comparison")},
    "batches with numpy": {"local_update": own("with_numpy")},
}
ATTACKED = {"num_byzantine": 1, "f": 0}
SETTINGS = {
    "statistics": {"model": own("convolutions"), "buffers": "reestimate", "evaluate": own("score", habit="workers")},
    "augmentation": {"dataset": {"npz": {"augment": ["random_crop", "cutout"]}}},
    "label noise": {"label_noise": {"clients": 0.5, "rate": 0.5}},
    "label attack": ATTACKED | {"attack": "label_flip"},
    "input attack": ATTACKED | {"attack": {"corrupt_inputs": {"scale": -1}}},
    "backdoor": ATTACKED | {"attack": "backdoor"},
    "root data": {"aggregator": "fltrust_root"},
    "personal scores": {"algorithm": {"fedper": COHORT}, "client_holdout": 0.2, "fine_tune_steps": 1, "evaluate": own("score", habit="numpy")},
    "own dataset": {"dataset": own("data", "laws.ways"), "model": own("net", "laws.ways"), "loader_workers": 1, "num_workers": 1,
                    "algorithm": {"fedavg": COHORT | {"clients_per_round": 1}}},
}
SETTINGS["aggregated statistics"] = SETTINGS["statistics"] | {"buffers": "aggregate"}
SETTINGS["copies of own samples"] = SETTINGS["own dataset"] | {"own_samples": False}


@pytest.mark.in_ci
@pytest.mark.parametrize("options", [{}, {"num_workers": 1}, {"pin_memory": True}], ids=str)
def test_an_own_loader_reads_built_in_data_without_options(options, tmp_path):
    assert_like_on_cpu(tmp_path, SHORT | {"local_update": own("with_own_loader", **options)}, allow=ALLOW)


@pytest.mark.parametrize("name", CODE)
def test_code_that_expects_cpu_samples_gives_the_results_of_the_cpu(name, tmp_path):
    on_gpu = assert_like_on_cpu(tmp_path, SHORT | CODE[name] | {"sample_device": "cpu"}, allow=ALLOW)
    assert events(on_gpu, "evaluation")[-1].get("hits") == events(tmp_path / "cpu", "evaluation")[-1].get("hits")


@pytest.mark.parametrize("name", CODE)
def test_without_the_key_its_error_names_the_key_and_not_the_hardware(name, tmp_path):
    report = report_of(tmp_path, SHORT | CODE[name])
    assert "`sample_device: cpu`" in report["remedy"] and report["cause"] == "error"


def test_code_that_leaves_its_samples_on_the_cpu_is_told_to_move_them(tmp_path):
    remedy = report_of(tmp_path, SHORT | {"local_update": own("train", "laws.ways"), "sample_device": "cpu"})["remedy"]
    assert "with `sample_device: cpu`" in remedy and ".to(device)" in remedy


@pytest.mark.parametrize("code", [{"local_update": own("ordinary", "laws.own_datasets")}, {"evaluate": own("evaluate_raw", "laws.own_datasets")}], ids=["local_update", "evaluate"])
def test_code_that_leaves_its_own_samples_on_the_cpu_is_told_to_move_them(code, tmp_path):
    data = {"dataset": own("data", "laws.own_datasets"), "model": own("net", "laws.own_datasets"), "partition": "iid"}
    remedy = report_of(tmp_path, SHORT | data | code)["remedy"]
    assert "your Dataset" in remedy and ".to(device)" in remedy


def test_code_that_reads_only_its_batches_gets_them_on_the_gpu_from_its_own_dataset(tmp_path):
    data = {"dataset": own("data", "laws.own_datasets"), "model": own("net", "laws.own_datasets"), "partition": "iid"}
    assert "`sample_device: cpu`" in report_of(tmp_path, SHORT | data | CODE["batches with numpy"])["remedy"]


@pytest.mark.parametrize("source", ["batches", "local_data"])
@pytest.mark.parametrize("name", SETTINGS)
def test_the_key_changes_no_value(name, source, images, tmp_path):
    conf = SHORT | {"local_update": own("with_own_loader" if source == "local_data" else "on_any_device")} | SETTINGS[name]
    if name == "augmentation":
        conf |= {"dataset": {"npz": conf["dataset"]["npz"] | {"path": str(images / "mnist.npz")}}, "model": "softmax"}
    on_cpu = run_on("cuda", tmp_path / "cpu", conf | {"sample_device": "cpu"}, allow=ALLOW)
    if "evaluate" in conf:
        conf["evaluate"] = own("score", habit="none")
    on_gpu = run_on("cuda", tmp_path / "model", conf, allow=ALLOW)
    torch.testing.assert_close(weights(on_cpu), weights(on_gpu), rtol=0, atol=0)
    assert losses(on_cpu) == losses(on_gpu)
