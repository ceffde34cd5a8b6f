"""What `--follow` and `status` draw on a terminal of 80 x 24."""

import io
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console, RenderableType

from kuiper.cluster.commands.logs import Line
from kuiper.cluster.prepare.findings import CpuFallback
from kuiper.cluster.runs.states import JobStatus, ProcessStatus, State
from kuiper.display import cells, follow
from kuiper.display.devices import device_warnings
from kuiper.display.fitted_table import FittedTable, Wrapped
from kuiper.display.once import Told
from kuiper.display.wrapping import wrapped
from tests.support.commands import ended

SCREEN = Console(file=io.StringIO(), force_terminal=True, width=80, height=24)


def drawn(renderable: RenderableType) -> list[str]:
    return ["".join(part.text for part in line).rstrip() for line in SCREEN.render_lines(renderable)]


@pytest.mark.parametrize("algorithm", ["parameter_server", "an_algorithm_of_a_user_with_a_long_name"])
def test_the_bar_keeps_the_step_count_and_the_time_left(algorithm: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "console", lambda stderr: SCREEN)
    bar, now = follow.view(quiet=False), [0.0]
    assert isinstance(bar, follow.Bar)
    bar.close()
    bar.progress.get_time = lambda: now[0]
    bar.show({"event": "start", "algorithm": algorithm, "steps": 1_000_000})
    for now[0], step in ((1.0, 100), (2.0, 200)):
        bar.show({"event": "step", "step": step, "time": now[0], "loss": 2.25})
    bar.show({"event": "evaluation", "step": 200, "top_1": 91.25, "attack_success_rate": 3.0})
    first, *below = drawn(bar.progress.get_renderable())
    assert first.split()[-2:] == ["200/1000000", "2:46:38"], "999,800 steps at 100 per second"
    assert all(text in " ".join(below) for text in ("accuracy 91.25%", "training loss 2.250", "100.0 steps/s"))


@pytest.mark.parametrize(("cell", "failed"), [("seed", 0), ("aggregator=geometric_median,attack=sign_flip,seed", 2), ("seed", 60)])
def test_a_study_of_100_jobs_fits(cell: str, failed: int, tmp_path: Path) -> None:
    jobs = [ended(tmp_path, f"grid/{cell}={number}", series="grid") for number in range(100)]
    reason = "ps: exit code 1: RuntimeError: " + "mat1 and mat2 shapes cannot be multiplied\n" * 30
    states = ([State.FAILED] * failed + [State.SUCCEEDED] * 30 + [State.RUNNING] * 4 + [State.QUEUED] * 100)[:100]
    statuses = [JobStatus(state, reason * (state is State.FAILED), evaluation={"step": 3000, "top_1": 90.0}) for state in states]
    lines = drawn(cells.view(jobs, statuses, SCREEN, [Wrapped("a warning " * 10)]))
    assert 17 <= len(lines) < 24 and lines[0].startswith("grid: 100 jobs: 30 SUCCEEDED") and "a warning" in lines[-1]
    rows = [line for line in lines[1:] if any(f" {state} " in line for state in State)]
    assert f"and {100 - states.count(State.QUEUED) - len(rows)} more: --json lists all" in lines and ("FAILED" if failed else "RUNNING") in rows[0]


def test_the_fallback_to_the_cpu_is_told_once(tmp_path: Path) -> None:
    here = ended(tmp_path, "job")
    jobs = [replace(here, processes=[replace(here.processes[0], host=host)]) for host in "ab"]
    seen = [JobStatus(State.RUNNING, "", (ProcessStatus("ps", host, State.RUNNING, device_warning="no GPU"),)) for host in "ab"]
    told = Told()
    assert [device_warnings(jobs[:count], seen[:count], told) for count in (1, 2)] == [["warning on a: no GPU"], []]
    told = Told()
    assert told.new([CpuFallback("a", "device", "warning", "torch is built without CUDA").warning])
    assert device_warnings(jobs, seen, told) == ["warning on b: no GPU"]


def test_queued_jobs_are_summed_up(tmp_path: Path) -> None:
    jobs = [ended(tmp_path, f"grid/seed={number}", series="grid") for number in range(12)]
    reasons = ["after seed=0"] * 10 + ["waiting for a GPU on b"]
    queued = [ProcessStatus("ps", "a", State.QUEUED, reason, is_behind_job="GPU" not in reason) for reason in reasons]
    statuses = [JobStatus(State.RUNNING, ""), *(JobStatus(State.QUEUED, one.reason, (one,)) for one in queued)]
    head, _, row, why = drawn(cells.view(jobs, statuses, SCREEN))
    assert "11 QUEUED" in head and row.split() == ["seed=0", "RUNNING"] and "waiting for a GPU on b" in why


def test_a_study_is_shown_with_jobs_in_every_state(tmp_path: Path) -> None:
    jobs = [ended(tmp_path, f"grid/seed={number}", series="grid") for number in range(len(State))]
    text = " ".join(drawn(cells.view(jobs, [JobStatus(state, "") for state in State], SCREEN, [])))
    assert all(text.count(state) == 1 + (state is not State.QUEUED) for state in State), "in the headline and in its row"


@pytest.mark.parametrize("length", [5, 17, 40, 60, 80])
def test_a_table_keeps_names_and_scores_on_one_line(length: int) -> None:
    rows = [(name, "20270103-121604-52e1", "SUCCEEDED", "1 min ago", "accuracy 83.33%") for name in ("demo", "n" * length)]
    table = FittedTable("job", "run id", "state", "submitted", "score", box=None, pad_edge=False)
    for row in rows:
        table.add_row(*row)
    lines = drawn(table)
    assert len(lines) <= 4 and all(any(cell in line for line in lines) for row in rows for cell in row)


@pytest.mark.parametrize("padding", range(40, 80, 7))
def test_a_line_is_wrapped_between_words_and_outside_commands(padding: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    terminal = io.StringIO()
    terminal.isatty = lambda: True
    whole = ["x" * padding, "grid/aggregator=median,seed=3", "91.25%", "`kuiper resume 20270103-121604-52e1`", "-o a=1 -o b=2"]
    lines = wrapped(" ".join(whole), terminal).splitlines()
    assert max(map(len, lines)) <= 80 and all(any(each in line for line in lines) for each in whole)
    assert wrapped(" ".join(whole), io.StringIO()) == " ".join(whole), "a pipe gets whole lines"


def test_a_log_line_leaves_out_nested_values(tmp_path: Path) -> None:
    record = {"level": 30, "msg": "begins", "steps": 9, "unit": "round", "byzantine": [*range(100)], "scoring": {"a": 1},
              "settings": [{"key": "task"}]}
    shown = Line(ended(tmp_path, "job"), "ps", 0.0, "", record).shown
    assert shown.endswith("begins  rounds 9  byzantine [0, 1, 2, 3, 4, 5, 6, 7 and 92 more]")
