"""The option `at`, and the weighted mean over clients as the primary metric."""

import csv
import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

import kuiper
from kuiper.analysis.report.content import compose
from kuiper.errors import KuiperError, UsageError
from kuiper.record import Recorder
from kuiper.record.metrics import read_metrics
from tests.support.commands import called
from tests.support.run_dirs import HEADER, config
from tests.support.simulating import simulate

CLIENTS = {"dataset": "digits", "model": "softmax", "num_workers": 14, "partition": {"dirichlet": {"alpha": 0.3}}, "eval_interval": 1,
           "primary_metric": "nodes_weighted_mean", "client_holdout": 0.25, "validation": 0.1}


def write(folder: Path, test: list[float], validation: list[float] | None = None, parent: Any = None, **conf: Any) -> Path:
    """Write a run whose loss at each evaluation is that evaluation's step."""
    (folder / "ps").mkdir(parents=True)
    settings = config(**conf)
    settings["job"]["parent"] = parent
    (folder / "config.yaml").write_text(yaml.safe_dump(settings))
    with Recorder(folder / "ps", "ps", HEADER) as recorder:
        for step, score in enumerate(test):
            more = {"validation_top_1": validation[step]} if validation else {}
            recorder.evaluation(step, float(step), score if math.isnan(score) else step, top_1=score, **more)
    return folder


@pytest.fixture
def seeds(tmp_path: Path) -> list[Path]:
    return [write(tmp_path / "1", [10, 60, 90, 70], [10, 80, 70, 80], seed=1), write(tmp_path / "2", [10, 84, 50, 66], [10, 40, 75, 60], seed=2)]


@pytest.mark.parametrize(("at", "scores", "losses", "words"), [
    ("last", [70, 66], [3, 3], "2 seeds"), ("last:2", [80, 58], [2.5, 2.5], "last 2 evaluations"),
    ("best_validation", [60, 50], [1, 2], "best validation accuracy"), ("best", [90, 84], [2, 1], "test set"),
])
def test_each_seed_is_read_by_itself(seeds: list[Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, at: str, scores: list, losses: list, words: str) -> None:
    runs = kuiper.load(*seeds)
    for value, expected in (("top_1", scores), ("loss", losses)):
        table = kuiper.table(runs, value=value, at=at)
        assert [[*entry.values.values()] for entry in table.cells.values()] == [expected] and words in table.caption
    grid = compose(runs, "report", at=at).sections[0].parts[0]
    assert words in grid.caption and grid.rows[0][-1][0].startswith(f"{np.mean(scores):.2f}")
    for more in ([], ["--table"]):
        assert called(monkeypatch, "report", *map(str, seeds), "--at", at, "-o", str(tmp_path / "t.csv"), *more) == 0
        [row] = csv.DictReader((tmp_path / "t.csv").read_text().splitlines())
        assert (float(row["mean"]), row.get("at", "last")) == (np.mean(scores), at)


def test_the_worst_case_is_over_the_selected_scores(tmp_path: Path) -> None:
    runs = kuiper.load(*(write(tmp_path / name, test, attack={"_name_": name}) for name, test in (("a", [10, 90, 20]), ("b", [10, 50, 60]))))
    assert [row["mean"] for row in kuiper.table(runs, "", "attack", worst_over="attack", at="best").records()] == [90, 60, 60]


@pytest.mark.parametrize(("at", "expected"), [("best", 60), ("last:2", 55)])
def test_a_diverged_seed_and_the_parent_of_a_fork_do_not_count(tmp_path: Path, at: str, expected: float) -> None:
    parent = {"job_name": "parent", "step": 1, "configuration": ""}
    runs = kuiper.load(*(write(tmp_path / str(seed), test, None, parent, seed=seed) for seed, test in enumerate([[10, 99, 60, 50], [10, 99, math.nan]])))
    assert [(row["mean"], row["diverged"]) for row in kuiper.table(runs, at=at).records()] == [(expected, 1)]


@pytest.mark.parametrize(("options", "words"), [
    *(({"at": at}, "at is") for at in ("last:0", "last:-1", "last:", "last:1.5", "best:2", "", 3)), ({"at": "last:3"}, "only 2"),
    ({"at": "best_validation"}, "validation_top_1"), ({"at": "best", "target": 50}, "steps_to_target"), ({"at": "best", "value": "clock"}, "clock"),
])
def test_what_cannot_be_read_is_refused(tmp_path: Path, options: dict, words: str) -> None:
    with pytest.raises(UsageError, match=words):
        kuiper.table(kuiper.load(write(tmp_path, [10, 20, 30])), **options)


@pytest.mark.parametrize(("conf", "metric", "best"), [
    ({"algorithm": "fedavg", "rounds": 3, "patience": 5, "save_model": "best", "stop_at": {"nodes_weighted_mean": 100}}, "top_1", max),
    ({"algorithm": "local_only", "rounds": 3}, "top_1", max), ({"algorithm": "d_psgd", "steps": 3}, "top_1", max),
    ({"algorithm": "fedavg", "rounds": 3, "dataset": "synthetic_regression", "model": "mlp", "partition": "iid"}, "rmse", min),
])
def test_the_weighted_mean_over_clients_can_be_the_primary_metric(tmp_path: Path, conf: dict, metric: str, best: Any) -> None:
    runs = kuiper.load(simulate(tmp_path, CLIENTS | conf))
    recorded = [event for event in read_metrics(tmp_path / "ps/metrics.jsonl") if event["event"] == "evaluation"]
    assert runs[0].values == tuple(each["nodes_weighted_mean"] for each in recorded)
    assert (runs[0].values[-1] == pytest.approx(recorded[-1]["nodes_mean"])) == ("partition" in conf)  # IID clients have equal sizes.
    assert kuiper.table(runs, value="nodes_mean").caption.startswith("Client")
    for at, by in (("best", "nodes_weighted_mean"), ("best_validation", f"validation_{metric}")):
        table = kuiper.table(runs, at=at)
        assert table.records()[0]["mean"] == best(recorded, key=lambda each: each[by])["nodes_weighted_mean"]
        assert table.caption.startswith("Weighted client") and "loss" not in table.caption


@pytest.mark.parametrize("conf", [{"client_holdout": 0}, {"primary_metric": {"nodes_weighted_mean": "min"}}])
def test_the_weighted_mean_needs_test_samples_and_takes_no_direction(tmp_path: Path, conf: dict) -> None:
    with pytest.raises(KuiperError, match=f"{next(iter(conf))}.*nodes_weighted_mean"):
        simulate(tmp_path, CLIENTS | {"algorithm": "fedavg", "rounds": 1} | conf)
