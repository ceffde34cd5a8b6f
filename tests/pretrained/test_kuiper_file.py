"""Oort's language model job trains the real ALBERT from random weights."""

import json
from pathlib import Path
from typing import Any

import pytest
import torch
import yaml

import kuiper
from kuiper.analysis.saved_model import load
from kuiper.record import load_perf
from kuiper.runtime.process import Process

SMALL = {"embedding_size": 8, "hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 16}


def test_oorts_stackoverflow_job_trains_albert(hf: Any, tmp_path: Path) -> None:
    for name in ("train/a", "train/b", "test/c"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("How do I sort a list? " * 20)
    (tmp_path / "albert-base-v2-config.json").write_text(json.dumps(SMALL))
    keys = {"job_name": "nlp", "task": "nlp", "data_set": "blog", "data_dir": str(tmp_path), "data_mapfile": ".",
            "model": "albert-base-v2", "sample_mode": "oort", "total_worker": 2, "epochs": 2, "upload_epoch": 4,
            "batch_size": 2}
    (tmp_path / "conf.yml").write_text(yaml.safe_dump({"job_conf": [{key: value} for key, value in keys.items()]}))
    [config] = kuiper.check(tmp_path / "conf.yml", simulate=True)
    (tmp_path / "run" / "ps").mkdir(parents=True)
    process = Process(config, tmp_path / "run", 0)
    with process.recorder:
        process.run()
    perf, model = load_perf(tmp_path / "run" / "ps" / "training_perf"), load(tmp_path / "run")
    assert isinstance(model, hf.AlbertForMaskedLM) and model.config.hidden_size == 16
    assert perf["model"] == "albert-base-v2"
    assert perf["perf"][0]["loss"] == pytest.approx(torch.tensor(30_000.0).log().item(), abs=0.1)  # untrained
    assert perf["perf"][2]["loss"] < perf["perf"][0]["loss"] - 1
