"""What `--follow` and `status` draw on a terminal of 80 x 24."""

from __future__ import annotations

import io
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console, RenderableType
from rich.text import Text

from kuiper.cluster.runs.states import JobStatus, ProcessStatus, State
from kuiper.display import cells, follow
from kuiper.display.devices import DeviceWarnings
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
    lines = drawn(cells.view(jobs, statuses, SCREEN, [Text("a warning " * 10)]))
    assert 18 <= len(lines) < 24 and lines[0].startswith("grid: 100 jobs: 30 SUCCEEDED") and "a warning" in lines[-1]
    rows = [line for line in lines[1:] if any(f" {state} " in line for state in State)]
    assert f"and {100 - len(rows)} more: --json lists all" in lines and ("FAILED" if failed else "RUNNING") in rows[0]


def test_the_fallback_to_the_cpu_is_told_once(tmp_path: Path) -> None:
    here = ended(tmp_path, "job")
    jobs = [replace(here, processes=[replace(here.processes[0], host=host)]) for host in "ab"]
    seen = [JobStatus(State.RUNNING, "", (ProcessStatus("ps", host, State.RUNNING, device_warning="no GPU"),)) for host in "ab"]
    warnings = DeviceWarnings()
    assert [warnings.new(jobs[:count], seen[:count]) for count in (1, 2)] == [["warning on a: no GPU"], []]
    warnings = DeviceWarnings()
    warnings.heard("warning: a: `device: auto` will use the CPU, because torch is built without CUDA; reinstall it")
    assert warnings.new(jobs, seen) == ["warning on b: no GPU"]


def test_a_study_is_shown_with_jobs_in_every_state(tmp_path: Path) -> None:
    jobs = [ended(tmp_path, f"grid/seed={number}", series="grid") for number in range(len(State))]
    text = " ".join(drawn(cells.view(jobs, [JobStatus(state, "") for state in State], SCREEN, [])))
    assert all(text.count(state) >= 2 for state in State), "in the headline and in its row"
