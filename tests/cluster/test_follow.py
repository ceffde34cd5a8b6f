"""What follows a job goes on over a host that is gone for a while and over rotated logs."""

import json
import os
from pathlib import Path

import pytest

from kuiper.agent.files import rotate
from tests.cluster.jobs import LONG, begin, few, idle, nothing_left, spec, status, submit, there
from tests.cluster.lab import Lab
from tests.support.faults import wait_for
from tests.support.jobs import manager


def test_no_line_is_lost_or_doubled(lab: Lab, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    enough = tmp_path / "enough"
    say = f"(i=0; until test -e {enough}; do i=$((i + 1)); echo line $i; sleep 0.05; done; echo line last) &"
    lab = few(lab)
    job = submit(spec(lab, tmp_path, "lines", LONG, setup_commands=[say, idle(tmp_path)]))
    request.addfinalizer(lambda: [one.kill() for one in (logs, watch)])
    out, err, seen = (tmp_path / name for name in ("out", "err", "seen"))
    with out.open("w") as o, err.open("w") as e, seen.open("w") as s:
        logs = begin("logs", "lines", "-f", "--grep", "^line", stdout=o, stderr=e)
        watch = begin("status", "lines", "-w", "--json", stdout=s)
    host, log = lab.hosts[2], there(lab.hosts[2], job, "worker_2") / "log"

    def reached() -> list[bool]:
        """Whether worker_2 was, in each answer that is there whole."""
        whole = seen.read_text().rpartition("\n")[0].splitlines()
        return [json.loads(line)[0]["processes"][2]["reached"] for line in whole]

    wait_for(lambda: len(out.read_text().splitlines()) > 20 and reached())
    host.stop()
    # Only the first reason is told, and the host may have gone during a read.
    reasons = f"{host.address} port {host.port}: it cannot be reached", f"{host.address}: the connection was lost"
    wait_for(lambda: any(reason in err.read_text() for reason in reasons))
    wait_for(lambda: not reached()[-1])
    rotate(str(log), 0, 3)  # and what is written after it is longer than what was before
    wait_for(lambda: log.stat().st_size > (log.parent / "log.1").stat().st_size)
    rotate(str(log), 0, 3)
    host.start()
    wait_for(lambda: f"{host.address} is back" in err.read_text() and reached()[-1])
    for other in lab.hosts:
        other.drop_connections()
    enough.touch()
    wait_for(lambda: out.read_text().count("line last\n") == 3)
    assert manager("stop", "lines", "--grace", "2").returncode == 0
    assert logs.wait(60) == 0 and watch.wait(60) == 0
    nothing_left(job)
    lines = out.read_text().splitlines()
    for process in ("ps", "worker_1", "worker_2"):
        own = [line.partition("| ")[2] for line in lines if line.startswith(process)]
        assert own == [*(f"line {number}" for number in range(1, len(own))), "line last"], process
    assert reached()[0] and reached()[-1] and not all(reached())


def test_a_host_that_stays_away_is_said(lab: Lab, tmp_path: Path) -> None:
    lab = few(lab)
    submit(spec(lab, tmp_path, "away", LONG, setup_commands=[idle(tmp_path)]))
    lab.hosts[2].stop()
    name = lab.hosts[2].address
    for verb in (["status", "away"], ["status", "away", "--json"], ["logs", "away"]):
        done = manager(*verb)
        assert done.returncode == 104 and f"{name} port" in done.stderr, verb
    assert status("away")["state"] == "RUNNING"
    for host in lab.hosts:
        if host is not lab.hosts[2]:
            host.stop()
    assert status("away")["state"] == "RUNNING"  # as it was last seen
    for host in lab.hosts:
        host.start()
    assert manager("stop", "away", "--grace", "2").returncode == 0
    assert os.listdir(tmp_path / "logs" / "away")
