"""A short tour through kuiper's dependencies. `make test-minimum` runs it with their oldest allowed versions."""

import json
import math
from pathlib import Path

import pandas
import pytest
from PIL import Image

from kuiper.cli.app import VERBS
from tests.support.jobs import follow, manager, write_spec

CONF = {"algorithm": "parameter_server", "num_workers": 4, "dataset": "digits", "model": "softmax", "steps": 40}


def output(*words: str) -> str:
    done = manager(*words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_help_completion_and_usage_errors() -> None:
    assert all("\nOptions:\n" in output(verb, "--help") for verb in VERBS)
    assert "_KUIPER_COMPLETE" in output("completion", "bash")
    assert manager("submit").returncode == 2


def test_a_job_over_tls_with_trackers_and_its_reports(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    conf = {**CONF, "aggregator": "median", "checkpoint_interval": 20, "tracker": ["wandb", "tensorboard"]}
    job = follow(write_spec(tmp_path, "tour", conf, 1))
    folder = Path(job["run_dir"], "ps")
    assert job["evaluation"]["top_1"] > 80 and "SUCCEEDED" in output("status", "tour")
    assert any(folder.glob("wandb/*/*.wandb")) and any(folder.glob("tensorboard/events.*"))
    assert not output("logs", "tour", "--grep", "tracker")
    output("plot", "tour", "-o", "tour.png")
    output("report", "tour", "-o", "tour.html")
    output("report", "tour", "-o", "tour.parquet")
    assert Image.open("tour.png").format == "PNG" and "<svg" in Path("tour.html").read_text()
    assert len(pandas.read_parquet("tour.parquet")) == 1


def test_a_target_epsilon(tmp_path: Path) -> None:
    fedavg = {"clients_per_round": 1, "overcommit": 1, "weighting": "uniform"}
    conf = {**CONF, "algorithm": {"fedavg": fedavg}, "num_workers": 100, "steps": None, "rounds": 10_000}
    spec = write_spec(tmp_path, "private", {**conf, "central_dp": {"gaussian": {"epsilon": 1.0355}}}, 0)
    assert json.loads(output("check", str(spec), "--simulate", "--json"))["privacy"]["noise"] == pytest.approx(4, abs=0.002)


def test_images_from_a_folder(tmp_path: Path) -> None:
    for part in ("train", "test"):
        for colour in ("red", "blue"):
            (tmp_path / part / colour).mkdir(parents=True)
            for index in range(4):
                Image.new("RGB", (6, 6), colour).save(tmp_path / part / colour / f"{index}.jpg")
    conf = {**CONF, "dataset": {"image_folder": {"root": str(tmp_path), "size": 4}}}
    assert follow(write_spec(tmp_path, "images", conf, 0), "--simulate")["evaluation"]["top_1"] == 100


def test_the_spectral_gap_of_a_ring() -> None:
    found = json.loads(output("topology", "random_regular", "degree=2", "-n", "8", "--json"))
    assert found["spectral_gap"] == pytest.approx(1 - (1 + 2 * math.cos(2 * math.pi / 8)) / 3)
