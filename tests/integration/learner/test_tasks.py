"""Jobs of every task, from the spec to the plot: what they record, and what scripts written for Kuiper make of it."""

import json
import pickle
import shutil
from pathlib import Path
from typing import Any

import pytest

from kuiper import registry
from kuiper.analysis.summary import compare
from kuiper.display.output import evaluation_text
from tests.laws import plain_pytorch
from tests.support import forked
from tests.support.curves import draw, load_curves
from tests.support.jobs import events, write_spec
from tests.support.tasks import JOBS

BASE = {"algorithm": "parameter_server", "num_workers": 3, "model": "softmax", "steps": 60, "eval_interval": 20}
THEIRS = {"cv": "top_5: ", "speech": "top_1: ", "nlp": "loss"}
"""The key that Oort's plot script takes by `task`; it squares that of nlp."""


def test_every_task_is_in_the_table() -> None:
    assert set(JOBS) == set(registry.table("task"))


@pytest.mark.parametrize("task", JOBS)
def test_a_job_is_told_by_its_tasks_score(task: str, tmp_path: Path) -> None:
    conf, name, target, axis, word = JOBS[task]
    shutil.copy(plain_pytorch.__file__, tmp_path)
    run_dir = forked.follow(write_spec(tmp_path, task, BASE | conf, 0, allow=["plain_pytorch"]), simulate=True)
    first, *_, last = events(run_dir, "evaluation")
    assert last["score"]["name"] == name and last["score"]["label"] in evaluation_text(last)
    lower = last["score"]["lower_is_better"]
    assert (last[name] < target < first[name]) if lower else (last[name] > target > first[name])

    history = pickle.loads((run_dir / "ps" / "training_perf").read_bytes())  # as their script does
    assert history["task"] == word
    assert [entry[THEIRS[word]] for entry in history["perf"].values()][-1] == last[THEIRS[word].rstrip(": ")]

    for path in (run_dir, run_dir / "ps" / "training_perf"):  # the run, and the file alone
        [curve] = curves = load_curves([path])
        [row] = compare(curves, target)
        assert row[f"best_{name}"] == curve.score.best(curve.values) and row["reached"] == 1
        assert curve.score.reaches(last[name], compare(curves)[0]["target"])
        assert draw(curves, width=None).texts[0].get_text().startswith(axis)


OORT = {"data_set": "blog", "model": "albert-base-v2", "sample_mode": "oort", "gradient_policy": "yogi", "task": "nlp",
        "perf": {0: {"round": 0, "clock": 0, "top_1: ": 0, "top_5: ": 0, "loss": 0},
                 10: {"round": 10, "clock": 3600.0, "top_1: ": 10.0, "top_5: ": 20.0, "loss": 3.0}}}  # fmt: skip
FEDSCALE = {"data_set": "femnist", "model": "resnet18", "sample_mode": "random", "gradient_policy": "", "task": "cv",
            "perf": {1: {"round": 1, "clock": 60.0, "top_1": 0.25, "top_5": 0.5, "loss": 3.0, "test_len": 100},
                     5: {"round": 5, "clock": 300.0, "top_1": 0.75, "top_5": 0.9, "loss": 1.0, "test_len": 100}}}  # fmt: skip


@pytest.mark.parametrize(("content", "values", "label"), [
    (OORT, [20.0855], "Test perplexity on blog"), (FEDSCALE, [25.0, 75.0], "Test accuracy on femnist"),
])  # fmt: skip
def test_pickles_of_oort_and_fedscale_are_drawn_by_path(
    content: dict[str, Any], values: list[float], label: str, tmp_path: Path
) -> None:
    from typer.testing import CliRunner

    from kuiper.cli.app import app

    (tmp_path / "testing_perf").write_bytes(pickle.dumps(content))
    command = ["plot", str(tmp_path / "testing_perf"), "-o", str(tmp_path / "x.png"), "--json"]
    result = CliRunner().invoke(app, command)
    assert result.exit_code == 0, result.output
    said = json.loads(result.stdout)
    [row] = said["configurations"]
    assert row["curve"][row["score"]["name"]] == pytest.approx(values, rel=1e-5) and row["virtual"]
    assert said["caption"].startswith(label) and "None" not in said["caption"] and (tmp_path / "x.png").exists()
