"""A study without `recover`, one of whose hosts is rebooted or cut off during its first job."""

import json
from pathlib import Path

import pytest

from tests.cluster.jobs import SHORT, begin, few, held, recorded, spec, step, submit, there
from tests.support.faults import wait_for
from tests.support.jobs import manager
from tests.support.scripts import WAITS, output, project

pytestmark = pytest.mark.usefixtures("forked_jobs")
CONF = {**SHORT, "num_workers": 4, "schedule": "held", "silence": 3, "join_timeout": 3600, "seed": [1, 2, 3]}


def begun(network, folder, **keys):
    """Submit a study whose first job waits at step 2. Return its jobs, and the file that holds them."""
    (limit := held(folder)).write_text("2")
    jobs = submit(spec(few(network), folder, "seeds", CONF, allow=["held"], **keys))
    wait_for(lambda: step(network.hosts[0], jobs[0]) >= 1)
    return jobs, limit


def seen():
    return json.loads(manager("status", "seeds", "--json").stdout)


def outcomes():
    return [(job["state"], bool(job.get("degraded"))) for job in seen()]


def await_end(network, job):
    wait_for((there(network.hosts[0], job, "ps") / "exit.json").exists, 150)


def test_without_a_watch_the_later_jobs_end_untrained_and_resume_continues_them(network, tmp_path):
    jobs, limit = begun(network, tmp_path)
    network.hosts[2].reboot()
    assert "resume seeds" in " ".join(manager("status", "seeds").stdout.split())
    limit.write_text("99")
    await_end(network, jobs[2])
    assert outcomes() == [("SUCCEEDED", True), ("FAILED", False), ("FAILED", False)]
    assert not any(recorded(network.hosts[0], job, "step") for job in jobs[1:])
    assert "resume seeds" in " ".join(manager("status", "seeds").stdout.split())
    assert manager("resume", "seeds").returncode == 0 and manager("wait", "seeds").returncode == 0
    assert outcomes()[1:] == [("SUCCEEDED", False)] * 2


def test_with_tolerate_they_train_without_the_host(network, tmp_path):
    jobs, limit = begun(network, tmp_path, on_failure={"tolerate": 1})
    network.hosts[2].reboot()
    limit.write_text("99")
    await_end(network, jobs[2])
    assert outcomes() == [("SUCCEEDED", True)] * 3


@pytest.mark.parametrize("rebooted", [0, 2])
def test_a_watch_starts_them_again(network, tmp_path, rebooted):
    _, limit = begun(network, tmp_path)
    network.hosts[rebooted].reboot()
    waiting = begin("wait", "seeds", "--quiet")
    wait_for(lambda: [one["state"] for one in seen()[2]["processes"]] == ["QUEUED"] * 3)
    limit.write_text("99")
    assert waiting.wait(150) == (0 if rebooted else 100)
    assert outcomes()[1:] == [("SUCCEEDED", False)] * 2


@pytest.mark.parametrize(("hosts", "is_stopped"), [(2, False), (1, False), (1, True)])
def test_a_watch_queues_the_waiting_jobs_of_on_workers_again(network, tmp_path, hosts, is_stopped):
    source = WAITS + f"open('begun', 'w')\nwait_for({str(tmp_path / '.go')!r})\nprint('Round 0\\nTest accuracy: 0.5')"
    keys = few(network, hosts + 1).spec("seeds") | {"ps_ip": [], "study": {"on_workers": True, "grid": {"seed": [1, 2, 3, 4]}}}
    output("submit", project(tmp_path, source, {"flags": {"seed": "${seed}"}}, **keys))
    wait_for(lambda: list(Path(network.hosts[1].home).glob("kuiper/runs/seeds/*/*/work/project/begun")))
    network.hosts[1].reboot()
    (tmp_path / ".go").touch()
    assert [state for state, _ in outcomes()].count("LOST") == 4 // hosts
    if is_stopped:
        output("stop", "seeds")
    output("wait", "seeds", code=100)
    assert sorted(state for state, _ in outcomes()) == ["LOST", *["STOPPED" if is_stopped else "SUCCEEDED"] * 3]


def test_a_host_that_was_only_cut_off_is_waited_for(network, tmp_path):
    jobs, limit = begun(network, tmp_path)
    network.hosts[2].cut()
    limit.write_text("99")
    starting = there(network.hosts[0], jobs[1], "ps") / "starting.json"
    wait_for(lambda: starting.exists() and "waiting" in starting.read_text())
    network.hosts[2].mend()
    await_end(network, jobs[2])
    assert outcomes() == [("SUCCEEDED", True), ("SUCCEEDED", False), ("SUCCEEDED", False)]
