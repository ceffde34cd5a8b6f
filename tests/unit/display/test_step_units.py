"""Progress, errors and logs say whether they count steps or rounds, and which loss they show."""

import io
import json
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from rich.console import Console
from rich.progress import MofNCompleteColumn, Progress, TextColumn

from kuiper import registry
from kuiper.algorithms.federated import FedAvg
from kuiper.algorithms.non_finite import NonFinitePolicy
from kuiper.algorithms.synchronous import ParameterServer
from kuiper.cluster.runs.ledger import Job, unit_of
from kuiper.display.follow import Bar, Lines
from kuiper.display.output import evaluation_text
from kuiper.errors import JobFailed, QuorumLost
from kuiper.link import Channel
from kuiper.link.clock import InstantClock
from kuiper.link.schedule.choice import first
from kuiper.link.schedule.waiting import Quorum
from kuiper.record import Recorder
from kuiper.selection import Random
from tests.support.records import HEADER
from tests.support.stage import Stage

FEDERATED = [{"event": "start", "steps": 4, "unit": "round", "algorithm": "fedavg"},
             {"event": "step", "step": 1, "time": 1.0, "loss": 0.5},
             {"event": "step", "step": 2, "time": 2.0, "loss": 0.25},
             {"event": "evaluation", "step": 2, "top_1": 90.0, "loss": 0.125}]  # fmt: skip


def test_progress_says_rounds_and_which_loss(capsys: pytest.CaptureFixture[str]) -> None:
    lines = Lines()
    for event in FEDERATED:
        lines.show(event)
    assert capsys.readouterr().err.splitlines() == [
        "running: fedavg, 4 rounds", "round 2/4  accuracy 90.00%, test loss 0.1250"]
    columns = [TextColumn(f"{{task.fields[{name}]}}") for name in ("score", "loss", "rate")]
    console = Console(file=io.StringIO(), width=200)
    bar = Bar(Progress(MofNCompleteColumn(), *columns, console=console, auto_refresh=False))
    for event in FEDERATED:
        bar.show(event)
    fields = bar.progress.tasks[0].fields
    bar.close()
    assert (fields["score"], fields["loss"]) == ("test accuracy 90.00%", "training loss 0.250")
    assert fields["rate"] == "1.0 rounds/s"


def test_an_evaluation_says_that_its_loss_is_the_tests() -> None:
    assert evaluation_text({"top_1": 90.0, "loss": 1.0}) == "accuracy 90.00%, test loss 1.0000"


@pytest.mark.parametrize(
    ("conf", "unit"), [({"rounds": 3}, "round"), ({"rounds": None, "steps": 3}, "step"), (None, "step")])
def test_the_unit_of_a_job(tmp_path: Path, conf: dict | None, unit: str) -> None:
    (tmp_path / "config.yaml").write_text(yaml.safe_dump({"conf": conf}))
    assert unit_of(Job(tmp_path, "x", "r", "simulate", 0.0, 1.0)) == unit
    (tmp_path / "config.yaml").unlink()
    assert unit_of(Job(tmp_path, "x", "r", "simulate", 0.0, 1.0)) == "step"


def test_errors_of_a_federated_job_say_round(tmp_path: Path) -> None:
    for unit in ("round", "step"):
        model = Channel("model", 1, 1, unit=unit, reply=Channel("update", 2, 1, unit=unit))
        with pytest.raises(QuorumLost, match=f"update, {unit} 7:"):
            first(InstantClock(2), model, 7, 2, np.arange(2), np.zeros(2), Quorum(None, -1.0, 3))
    with Recorder(tmp_path, "ps") as recorder, pytest.raises(JobFailed, match="round 7: NaN or Inf"):
        NonFinitePolicy("stop", recorder, "round").passed(7, np.arange(1), torch.ones(1, 1), np.array([np.nan]))


def test_log_lines_that_name_a_step_say_what_it_is(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with Recorder(tmp_path, "ps", HEADER, "go_on", "round") as recorder:
        recorder.evaluation(2, 1.0, 0.5, top_1=90.0, top_5=99.0)
        recorder.evaluation(4, 2.0, float("nan"), top_1=10.0, top_5=50.0)
        recorder.end(4)
    lines = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    assert [(line["step"], line["unit"]) for line in lines if "step" in line] == [
        (2, "round"), (4, "round"), (4, "round"), (4, "round")]


def test_a_federated_algorithm_counts_rounds_and_any_other_steps(tmp_path: Path) -> None:
    """Its yaml says which; channels, of which errors speak, and words about rows that are not finite follow it."""
    for name, unit in (("fedavg", "round"), ("parameter_server", "step"), ("all_reduce", "step")):
        assert registry.table("algorithm")[name].get("_unit_", "step") == unit
    for make, unit in ((partial(FedAvg, selector=Random()), "round"), (ParameterServer, "step")):
        algorithm = make(replace(Stage(tmp_path, 4).job, unit=unit))
        assert {algorithm.policy.unit, *(channel.unit for channel in algorithm.channels)} == {unit}


