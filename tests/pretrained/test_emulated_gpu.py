"""Pretrained models train offline on the emulated GPU as on the CPU, and use no kernels from the Hub."""

import pytest

from kuiper.analysis.saved_model import load
from tests.emulated_gpu import emulated_gpu
from tests.pretrained.jobs import image_folder, text_table, write_spec
from tests.support.gpu_jobs import losses
from tests.support.pretrained import model
from tests.support.simulating import simulate


@pytest.mark.parametrize("name, options, job", [
    ("llama", {"lora": {}}, {"task": "language"}),
    ("llama", {"lora": {}, "frozen_dtype": "bfloat16"}, {"task": "language"}),
    ("bert", {}, {}),
    ("timm", {"freeze": ["*", "!*.fc"]}, {}),
])
def test_a_job_runs_offline_and_its_model_moves_to_the_gpu(hf, models, tmp_path, monkeypatch, name, options, job) -> None:
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    monkeypatch.delenv("USE_HUB_KERNELS", raising=False)
    image_folder(tmp_path)
    dataset = {"image_folder": {"root": str(tmp_path)}} if name == "timm" else text_table(tmp_path)
    job = job | {"model": model(models / name, **options), "dataset": dataset, "device": "cpu"}
    expected = losses(simulate(spec=write_spec(tmp_path, **job)), "cpu")
    with emulated_gpu():
        run_dir = simulate(spec=write_spec(tmp_path, **job))
    assert losses(run_dir) == pytest.approx(expected, rel=1e-4)
    loaded = load(run_dir)
    with emulated_gpu():
        loaded.to("cuda").train()
    assert not any(getattr(layer, "use_kernels", False) for layer in loaded.modules())
