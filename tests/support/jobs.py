"""Real jobs for tests: a spec as a dict, submitted as a user would, and what it recorded."""

import atexit
import functools
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import yaml

from kuiper.cli import main
from kuiper.cluster.paths import code_folder
from kuiper.cluster.prepare import run_files
from tests.support.forking import begin, take_over

ROOT = Path(__file__).parents[2]
PYTHON = "KUIPER_TEST_PYTHON"
"""The variable that names the interpreter of the jobs that `manager` starts, if it is not this one."""
# The schedule of jobs that go on until they are stopped: they leave the processor to others.
PACED = """
import time

def paced(step, steps):
    time.sleep(0.02)
    return 1.0
"""
GATED = """
import os, time

def paced(step, steps):
    time.sleep(0.02)
    while step >= {step} and os.path.exists({gate!r}):
        time.sleep(0.02)
    return 1.0
"""


def write_spec(folder: Path, name: str, job_conf: dict[str, Any], processes: int, **keys: Any) -> Path:
    """A spec file for `processes` local worker processes (0: for simulation only)."""
    spec = {"job_name": name, "ps_ip": "localhost", "log_path": str(folder / "logs"), "job_conf": job_conf, **keys}
    if job_conf.get("schedule") == "paced":
        own_choice(folder, "schedule", "paced", PACED)
        spec.setdefault("allow", ["paced"])
    if processes:
        spec["worker_ips"] = [f"localhost:{processes}"]
    if "log_path" not in keys:
        share_code(folder / "logs")
    path = folder / f"{name}.yml"
    path.write_text(yaml.safe_dump(spec))
    return path


def gate_at(spec: Path, step: int) -> Path:
    """Have the paced job of a spec wait at a step until the returned file is removed, so that it cannot end too early."""
    gate = spec.with_name("gate")
    gate.touch()
    own_choice(spec.parent, "schedule", "paced", GATED.format(step=step, gate=str(gate)))
    return gate


def own_choice(folder: Path, group: str, name: str, source: str) -> None:
    """Put a choice of a group beside a spec: the function NAME in the module NAME."""
    (folder / f"{name}.py").write_text(source)
    path = folder / "groups" / group / f"{name}.yaml"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"_target_: {name}.{name}\n_doc_: of a test\n")


@functools.cache
def _code() -> Path:
    """A folder for the code that runs keep, until all tests are over."""
    folder = Path(tempfile.mkdtemp(prefix="kuiper-code-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return folder


def share_code(log_path: Path) -> None:
    """Have a new log_path keep its code with that of the tests before: each copy of it would be compiled again."""
    if not log_path.exists():
        log_path.mkdir(parents=True)
        code_folder(log_path).symlink_to(_code())


def manager(*arguments: str, timeout: float = 300) -> subprocess.CompletedProcess:
    """`python manager.py ...` in a process of its own, forked."""
    with tempfile.TemporaryDirectory() as folder:
        out, err = Path(folder, "out"), Path(folder, "err")
        process = begin(_be_manager, out, err, os.getcwd(), dict(os.environ), arguments)
        process.join(timeout)
        if process.exitcode is None:
            process.kill()
            process.join()
            raise subprocess.TimeoutExpired(arguments, timeout, out.read_text(), err.read_text())
        return subprocess.CompletedProcess(arguments, process.exitcode, out.read_text(), err.read_text())


def _be_manager(out: Path, err: Path, folder: str, environment: dict[str, str], arguments: tuple[str, ...]) -> None:
    take_over(out, err)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = [str(ROOT / "manager.py"), *arguments]
    sys.orig_argv = [sys.executable, *sys.argv]
    if PYTHON in os.environ:
        sys.executable = os.environ[PYTHON]
        run_files.WARM = None  # its jobs are forked from a warm process already
    main()


def only(done: subprocess.CompletedProcess) -> dict[str, Any]:
    """What --json says of the one job that a name stands for."""
    [job] = json.loads(done.stdout)
    return job


def follow(spec: Path, *arguments: str, timeout: float = 300) -> dict[str, Any]:
    """Submit, wait for the end, and return what `--follow --json` says; it must have succeeded."""
    done = manager("submit", str(spec), "--follow", "--json", *arguments, timeout=timeout)
    assert done.returncode == 0, done.stdout + done.stderr
    return only(done)


def wait_over(key: str, timeout: float = 300) -> int:
    """The exit code of `wait`, once no process or agent is left: `wait` itself gives up on them 10 s after rank 0."""
    code = manager("wait", key, timeout=timeout).returncode
    watched = manager("status", key, "--watch", "--quiet", timeout=timeout)
    assert watched.returncode == 0, watched.stdout + watched.stderr
    return code


def events(run_dir: str | Path, kind: str, process: str = "ps") -> list[dict[str, Any]]:
    """The lines of one kind in a process's metrics.jsonl."""
    *lines, _ = (Path(run_dir) / process / "metrics.jsonl").read_text().split("\n")  # the last may be half written
    return [event for event in map(json.loads, lines) if event["event"] == kind]


def trajectory(run_dir: str | Path) -> dict[str, list[Any]]:
    """Everything that must not depend on where nodes are placed: losses, scores, bits of the models."""
    scores = ("step", "top_1", "top_5", "loss", "worst", "average_model", "consensus_distance",
              "validation_top_1", "validation_loss", "nodes_mean", "digest")
    return {
        "losses": [(step["step"], step["loss"]) for step in events(run_dir, "step")],
        "evaluations": [tuple(e.get(key) for key in scores) for e in events(run_dir, "evaluation")],
    }


def answered(choice: str) -> Any:
    """Return a choice with the parameter that `check` asks for."""
    return {"rlr": {"threshold": None}} if choice == "rlr" else choice
