"""Simulate a job in this process, kill it, and resume it."""

import signal
from pathlib import Path
from typing import Any

from kuiper.record.checkpoint import verified
from tests.support import forked
from tests.support.jobs import events, own_choice, write_spec
from tests.support.simulating import simulate, ungrouped

# A schedule beside the spec. At the step that a file names, once, it kills whatever runs of the job, itself last.
# If the file `die_after` names a checkpoint, it first waits until every process has written that.
DYING = """
import os, signal, time
from pathlib import Path
from kuiper.agent import files, processes

def dying(step, steps):
    when = Path("{folder}/die_at")
    try:
        if step + 1 != int(when.read_text()):
            return 1.0
        when.unlink()
    except FileNotFoundError:  # it has happened, or another process is at it
        return 1.0
    run, own = os.environ["KUIPER_RUN"], os.environ.get("KUIPER_PROCESS", "none")
    if (after := when.with_name("die_after")).exists():
        folders = list(Path("{folder}/logs/job", run).glob("*/checkpoint"))
        while not all((folder / after.read_text()).exists() for folder in folders):
            time.sleep(0.01)
    mine = [os.getpid(), *(who["pid"] for who in processes.marked(KUIPER_RUN=run, KUIPER_PROCESS=own))]
    others = map(files.read, map(str, Path("{folder}/logs/job", run).glob("*/proc.json")))
    for who in [*processes.marked(KUIPER_RUN=run), *others]:
        if who["pid"] not in mine:
            processes.send(who, signal.SIGKILL)
    os.kill(os.getpid(), signal.SIGKILL)
"""


class Killed(BaseException):
    """Stands in for SIGKILL where a test runs the process itself."""


def run_config(config: dict[str, Any], run_dir: Path, resume: bool = False) -> Path:
    """Simulate a composed job in this process. An error of one of its roles is raised as it is."""
    with ungrouped():
        return simulate(run_dir, config=config, resume=resume)


def forget_last_checkpoint(run_dir: Path) -> None:
    """Delete the checkpoints of a finished run's last step, so that a resume has steps to repeat."""
    [end] = events(run_dir, "end")
    for path in run_dir.glob(f"*/checkpoint/{end['step']}.checkpoint"):
        path.unlink()


def dying_spec(folder: Path, conf: dict[str, Any], processes: int, step: int) -> Path:
    """A spec whose job is killed whole at a step, the first time that it gets there."""
    own_choice(folder, "schedule", "dying", DYING.replace("{folder}", str(folder)))
    (folder / "die_at").write_text(str(step))
    servers = {"ps_ip": ["localhost:2"]} if processes and "num_servers" in conf else {}
    return write_spec(folder, "job", {**conf, "schedule": "dying"}, processes, allow=["dying"], **servers)


def killed_and_resumed(folder: Path, conf: dict[str, Any], processes: int, step: int) -> Path:
    """The run directory of a job without agents that was killed whole at a step, and then went on to its end."""
    job = forked.Forked(dying_spec(folder, conf, processes, step))
    assert set(job.codes) == {-signal.SIGKILL} and not (folder / "die_at").exists(), forked.logs(job.run_dir)
    job.resume()
    return job.run_dir


def load_checkpoint(path: Path) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the values and the tensors of a checkpoint."""
    values, tensors = verified(path)
    return values, {name: each.read() for name, each in tensors.items()}
