"""A Ctrl-C ends a verb that watches, with one exit code, and says that the job keeps running."""

import time
from pathlib import Path

import pytest

from kuiper.cluster.runs.ledger import HostRun, Job, myself
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess
from tests.support.commands import called


@pytest.mark.parametrize("jobs", [1, 2])
@pytest.mark.parametrize("line", ["wait job", "wait job --json", "logs job -f", "status job -w", "status job -w -q"])
def test_a_job_that_is_left_goes_on(
    line: str, jobs: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    for index in range(jobs):
        folder = tmp_path / "logs" / "job" / f"seed={index}" / f"id{index}"
        folder.mkdir(parents=True)
        Job(folder, f"job/seed={index}", f"id{index}", "cluster", time.time(), 1.0, [PlacedProcess("ps", "localhost")],
            [HostRun(Address("localhost"), str(folder))], series="job", submitter=myself(),
            position=index).save()

    sleep = time.sleep

    def interrupt(seconds: float) -> None:
        """At the wait for the next look; the others are those of `subprocess`."""
        if seconds >= 0.5:
            raise KeyboardInterrupt
        sleep(seconds)

    monkeypatch.setattr(time, "sleep", interrupt)
    assert called(monkeypatch, *line.split()) == 130
    assert capsys.readouterr().err.endswith("the job keeps running\n" if jobs == 1 else "the jobs keep running\n")
