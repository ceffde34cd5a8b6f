"""Trained models: what a run saves scores as it did, in other jobs too, wherever their nodes are."""

import json
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file, save_file

import kuiper
from kuiper.analysis.saved_model import load
from kuiper.config.compose import compose
from kuiper.config.load import load as read_spec
from kuiper.data.datasets.small import digits
from kuiper.errors import RecordError, SpecError
from kuiper.learner.saved import ModelWriter
from kuiper.runtime.build.saving import build_model_writer
from tests.support import forked
from tests.support.building import PartBuilder
from tests.support.jobs import events, follow, manager, only, trajectory, write_spec

COMMON = {"dataset": "digits", "model": {"mlp": {"hidden": [16], "norm": "batch"}}, "batch_size": 16, "seed": 3,
          "engine": "sequential", "eval_interval": 3, "steps": 6, "num_workers": 3, "optimizer": {"sgd": {"lr": 0.1}}}
FEDERATED = {"steps": None, "rounds": 6, "algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1.0}}}
FAMILIES: dict[str, dict[str, Any]] = {
    "parameter_server": {"algorithm": "parameter_server", "aggregator": "average"},
    "fedavg": {**FEDERATED, "buffers": "aggregate"},
    "elastic_gossip": {"algorithm": "elastic_gossip", "buffers": "local"},
    "byzsgd": {"algorithm": "byzsgd", "aggregator": "median", "num_servers": 2},
}
SAVED_SCORE = {"elastic_gossip": "average_model"}


def accuracy(module: torch.nn.Module) -> float:
    data = digits(COMMON["seed"])
    with torch.no_grad():
        return 100.0 * (module(data.test_x).argmax(1) == data.test_y).double().mean().item()


@pytest.mark.parametrize("family", FAMILIES)
def test_a_saved_model_scores_the_same_and_starts_jobs_with_the_same_bits(family: str, tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES[family]}
    run_dir = forked.follow(write_spec(tmp_path, "first", conf, 0), simulate=True)
    last = events(run_dir, "evaluation")[-1]
    score = last["servers"]["3"] if family == "byzsgd" else last[SAVED_SCORE.get(family, "top_1")]
    model = kuiper.load(run_dir).model()
    assert accuracy(model) == pytest.approx(score) and not model.training

    conf["init_from"] = str(run_dir)
    again = forked.follow(write_spec(tmp_path, "again", conf, 0), simulate=True)
    first, *_ = events(again, "evaluation")
    assert first["top_1"] == pytest.approx(score)
    processes = forked.follow(write_spec(tmp_path, "processes", conf, 2, ps_ip=[f"localhost:{conf.get('num_servers', 1)}"]))
    assert trajectory(processes) == trajectory(again)
    assert (processes / "ps" / "model.safetensors").read_bytes() == (again / "ps" / "model.safetensors").read_bytes()


def test_weights_travel_with_the_code_of_a_job(tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES["parameter_server"]}
    run_dir = Path(follow(write_spec(tmp_path, "first", conf, 0), "--simulate")["run_dir"])
    path = write_spec(tmp_path, "again", {**conf, "init_from": str(run_dir)}, 1)
    started = follow(path)
    (run_dir / "ps" / "model.safetensors").unlink()
    assert "there is no" in manager("submit", str(path)).stderr
    retried = only(manager("retry", started["run_id"], "--json"))
    assert manager("wait", retried["run_id"]).returncode == 0
    assert trajectory(retried["run_dir"]) == trajectory(started["run_dir"])


def test_weights_of_another_model_are_refused_before_anything_starts(tmp_path: Path) -> None:
    conf = {**COMMON, **FAMILIES["parameter_server"]}
    run_dir = forked.follow(write_spec(tmp_path, "first", conf, 0), simulate=True)
    other = {**conf, "model": {"mlp": {"hidden": [8]}}, "init_from": str(run_dir)}
    refused = manager("submit", str(write_spec(tmp_path, "other", other, 1)))
    assert refused.returncode == SpecError.exit_code
    assert "1.weight has shape [16, 64], and the model's has [8, 64]" in refused.stderr
    assert not (tmp_path / "logs" / "other").exists()


def test_the_best_model_is_kept_and_a_resumed_run_keeps_it(tmp_path: Path) -> None:
    def about() -> tuple[int, float]:
        said = json.loads((tmp_path / "model.json").read_text())
        return said["step"], load_file(tmp_path / "model.safetensors")["w"].item()

    def offer(writer: ModelWriter, step: int, top_1: float, **scores: float) -> None:
        state = {"w": torch.tensor(float(step))}
        writer.offer(step, step == 9, {"top_1": top_1, **scores}, "the server", lambda: state)

    writer = ModelWriter(tmp_path, "best")
    for step, top_1 in enumerate((10.0, 50.0, 50.0, float("nan"), 40.0)):
        offer(writer, step, top_1)
    assert about() == (1, 1.0)
    resumed = ModelWriter(tmp_path, "best")
    resumed.resume(step=3)
    offer(resumed, 4, 45.0)
    assert about() == (1, 1.0)
    resumed.resume(step=0)  # the best one came later, and will again
    offer(resumed, 1, 45.0)
    assert json.loads((tmp_path / "model.json").read_text())["best"] == 45.0
    offer(resumed, 2, 10.0, validation_top_1=46.0)
    assert json.loads((tmp_path / "model.json").read_text())["by"] == "validation_top_1"


def test_a_study_saves_no_models_unless_it_is_asked_to(tmp_path: Path) -> None:
    spec = write_spec(tmp_path, "a", {**COMMON, **FAMILIES["parameter_server"]}, 0)
    kept = []
    for overrides, cell in ([], None), ([], {"seed": "3"}), (["save_model=best"], {"seed": "3"}):
        config = compose(read_spec(spec, overrides, simulate=True))
        config["job"]["cell"] = cell
        builder = PartBuilder(config)
        kept.append(build_model_writer(builder.settings, builder.learner(), tmp_path).keep)
    assert kept == ["last", "none", "best"]
    with pytest.raises(RecordError, match="saved no model"):
        load(tmp_path)


def test_a_model_is_built_only_by_known_modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "ownnets.py").write_text("from torch import nn\ndef line(shape, classes): return nn.Linear(*shape, classes)")
    monkeypatch.syspath_prepend(tmp_path)
    save_file({"weight": torch.ones(2, 1), "bias": torch.zeros(2)}, tmp_path / "model.safetensors")
    for target in ("kuiper.record.atomic.write_bytes", "ownnets.line"):
        about = {"model": {"_name_": "x", "_target_": target}, "shape": [1], "classes": 2, "offered": {}}
        (tmp_path / "model.json").write_text(json.dumps(about))
        with pytest.raises(SpecError, match="not on the allow-list"):
            load(tmp_path)
    assert load(tmp_path, allow=["ownnets."])(torch.tensor([3.0])).tolist() == [3.0, 3.0]
