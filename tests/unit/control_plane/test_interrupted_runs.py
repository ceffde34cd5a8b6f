"""How an unfinished run is shown and resumed."""

import io
from pathlib import Path

from rich.console import Console

from kuiper.cluster.restart.resume import _begins_again
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, ProcessStatus, State
from kuiper.display import cells


def test_a_job_without_a_checkpoint_begins_again_after_hours_of_loading() -> None:
    server = ProcessStatus("ps", "localhost", State.STOPPED, step=10, started=0.0, last_active=7200.0)
    assert _begins_again(JobStatus(State.STOPPED, "", (server,)), False, {"job": {"default_checkpoints": 30}, "conf": {}})


def test_the_score_of_a_running_job_of_a_study_names_its_step(tmp_path: Path) -> None:
    job = Job(tmp_path, "study/seed=1", "id", "simulate", 0.0, 1.0, series="study")
    status = JobStatus(State.RUNNING, "", (ProcessStatus("ps", "localhost", State.RUNNING, step=6),), {"step": 0, "top_1": 8.42})
    console = Console(file=(text := io.StringIO()), width=200)
    console.print(cells.view([job], [status], console))
    assert "8.42% at step 0" in text.getvalue()
