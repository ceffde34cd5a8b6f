"""`check --build` and a run name what kuiper inferred, once, and nothing that the spec states."""

import json
import logging
import shutil
import sys

import pytest

from kuiper.api.in_process import job as in_process
from kuiper.cli.check import check
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.runtime.trial import trial
from tests.integration import uneven_clients as mine
from tests.support.jobs import write_spec

COUNT = {"_target_": "uneven_clients.positives"}
ERROR = {"_target_": "torchmetrics.HammingDistance", "task": "binary"}


@pytest.fixture
def spec(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    shutil.copy(mine.__file__, tmp_path)

    def write(labels=("0", "1"), classes=(), **conf):
        (tmp_path / "rows.csv").write_text("x,label\n" + "".join(f"{at % 3},{one}\n" for at, one in enumerate(labels * 10)))
        common = {"algorithm": "parameter_server", "num_workers": 2, "steps": 2, "eval_interval": 1, "batch_size": 4,
                  "model": "softmax", "task": "binary", "dataset": {"table": {"train": "rows.csv", "test": "rows.csv", "classes": list(classes)}}}
        return write_spec(tmp_path, "job", common | conf, 0, allow=["uneven_clients", "torchmetrics"])

    return write


@pytest.mark.parametrize("conf, inferred, warning", [
    ({"primary_metric": "f1"}, "", ""),
    ({"labels": ("False", "True")}, "", ""),
    ({"labels": ("fraud", "legit")}, "the positive class is 'legit'; `task: {binary: {positive: 0}}` makes it 'fraud'", ""),
    ({"labels": ("fraud", "legit"), "classes": ["legit", "fraud"]}, "", ""),
    ({"labels": ("fraud", *["legit"] * 3)}, "", "is 'legit', with 75% of the training samples, so always predicting it gives an F1 of 0.857"),
    ({"labels": ("fraud", *["legit"] * 3), "task": {"binary": {"positive": 1}}}, "", ""),
    ({"metrics": {"spread": COUNT}, "primary_metric": "spread"}, "", "write `primary_metric: {spread: min}`"),
    ({"metrics": {"spread": COUNT}, "primary_metric": {"spread": "max"}}, "", ""),
    ({"metrics": {"my_error": COUNT}, "primary_metric": "my_error"}, "", ""),
    ({"metrics": {"my_f1": COUNT}, "primary_metric": "my_f1"}, "", ""),
    ({"metrics": {"m1": ERROR}, "primary_metric": "m1"}, "", ""),
])
def test_a_build_reports_only_guesses(spec, conf, inferred, warning):
    report = trial(compose(load(spec(**conf), simulate=True), True, "run"))
    assert not report["problems"]
    for lines, expected in ((report["job"].get("inferred", []), inferred), (report["warnings"], warning)):
        assert len(lines) == bool(expected) and expected in "".join(lines)


def test_a_run_shows_and_logs_each_line_once(spec, capsys):
    path = spec(("fraud", "legit"), metrics={"my_error": COUNT}, primary_metric="my_error")
    job = in_process.stage(load(path, simulate=True))
    in_process.run(job, path.parent)
    shown = [line.removeprefix("inferred: ") for line in capsys.readouterr().err.splitlines() if line.startswith("inferred: ")]
    logged = map(json.loads, job.paths.process("ps").log.read_text().splitlines())
    assert len(shown) == 1 and shown == [line["msg"] for line in logged if line.get("inferred")]


def test_check_prints_the_lines(spec, capsys):
    assert check(spec(("fraud", "legit")), simulate=True, build=True) == 0
    assert capsys.readouterr().out.count("  inferred   the positive class is 'legit'") == 1


def test_announcements_are_silent_while_warnings_are(caplog):
    logging.getLogger("kuiper.inferred").info("shown")
    with caplog.at_level(logging.ERROR, "kuiper"):
        caplog.handler.setLevel(logging.INFO)
        logging.getLogger("kuiper.inferred").info("hidden")
    assert caplog.messages == ["shown"]


def test_a_subclass_of_the_binary_task_need_not_take_positive(spec, tmp_path):
    (tmp_path / "groups" / "task").mkdir(parents=True)
    (tmp_path / "groups" / "task" / "older.yaml").write_text("defaults: [binary, _self_]\n_target_: older_task.Older\n")
    (tmp_path / "older_task.py").write_text(
        "from kuiper.tasks import Binary\nclass Older(Binary):\n    def __init__(self, probabilities):\n        super().__init__(probabilities)\n")
    config = compose(load(spec(task="older"), ["allow=[older_task]"], simulate=True), True, "run")
    assert not trial(config)["problems"]
