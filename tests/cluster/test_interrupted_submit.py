"""A submit that a signal ends between the start of the server and that of the workers, on hosts that purge files."""

import os
import signal
import sys
from pathlib import Path

import pytest

from kuiper.cli import main
from kuiper.cluster.runs import start
from tests.cluster.jobs import SHORT, few, nothing_left, spec, status
from tests.cluster.lab import Lab
from tests.support import forked
from tests.support.forking import begin
from tests.support.jobs import follow, manager, trajectory


def submit_until(number: int, path: Path, environment: dict[str, str]) -> None:
    os.chdir(path.parent)
    os.environ.update(environment)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # It is ignored if the tests run under nohup.
    start._await_endpoints = lambda *_: os.kill(os.getpid(), number)
    sys.argv = ["kuiper", "submit", str(path)]
    main()


@pytest.mark.usefixtures("forked_jobs")
@pytest.mark.parametrize("name", ["SIGHUP", "SIGTERM", "SIGKILL"])
def test_the_next_submit_repairs_the_job_and_its_code(name: str, lab: Lab, tmp_path: Path) -> None:
    path, number = spec(few(lab, 2), tmp_path, "job", SHORT), signal.Signals[name]
    submitter = begin(submit_until, number, path, dict(os.environ))
    submitter.join()
    first = status("job")
    assert "submit was interrupted" in first["reason"]
    if name == "SIGKILL":
        assert first["state"] == "LOST" and "worker_1" in first["reason"] and first["processes"][0]["alive"]
    else:
        assert (submitter.exitcode, first["state"]) == (128 + number, "STOPPED")
        nothing_left(first)
    home = Path(lab.hosts[1].home, "kuiper")
    for purged in [*home.glob("code/*/kuiper/runtime/process.py"), *home.glob("agents/*/supervisor.py")]:
        purged.unlink()
    job = follow(path)
    nothing_left(first)
    assert manager("wait", "job").returncode == 0
    assert trajectory(job["run_dir"]) == trajectory(forked.follow(path, "job_name=alone", simulate=True))
