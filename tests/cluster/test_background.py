"""Jobs with `recover`: the background watcher, sick hosts, damaged checkpoints and edited files."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes
from kuiper.cluster.paths import known_hosts
from kuiper.cluster.runs import ledger
from tests.cluster.jobs import LONG, begin, few, held, nothing_left, spec, status, step, submit, there
from tests.cluster.lab import Lab
from tests.support import forked
from tests.support.commands import clean_everything
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, write_spec

pytestmark = pytest.mark.usefixtures("forked_jobs")
CONF = {**LONG, "dataset": "iris", "num_workers": 4, "f": 0, "steps": 12, "eval_interval": 2, "schedule": "held",
        "checkpoint_interval": 4, "worker_momentum": 0.9, "engine": "sequential"}
MORE: dict[str, Any] = {"allow": ["held"], "limits": {"grace": 0}}


def digests(run_dir: str | Path) -> list[tuple[int, str]]:
    return [(event["step"], event["digest"]) for event in events(Path(run_dir), "evaluation")]


@pytest.fixture
def limit(tmp_path: Path) -> Iterator[Path]:
    """The file with the last step that jobs may take. The test ends with no watcher alive."""
    yield held(tmp_path)
    left = [who for path in tmp_path.glob("logs/**/watcher.json") if processes.send(who := json.loads(path.read_text())["process"], 9)]
    assert not left


@pytest.fixture
def expected(tmp_path: Path, limit: Path) -> list[tuple[int, str]]:
    """The digests of an undisturbed simulation. Later jobs are held after step 6."""
    limit.write_text("99")
    found = digests(forked.follow(write_spec(tmp_path, "calm", CONF, 0, allow=["held"]), simulate=True))
    limit.write_text("6")
    return found


def watcher(job: dict[str, Any]) -> Any:
    return json.loads(Path(job["run_dir"], "watcher.json").read_text())["process"]


def log(job: dict[str, Any]) -> str:
    return Path(job["run_dir"], "watcher.log").read_text()


def kill(job: dict[str, Any], name: str) -> None:
    """Kill a process with its agent, as a reboot would."""
    for who in processes.marked(KUIPER_RUN=job["run_id"], KUIPER_PROCESS=name):
        processes.send(who, signal.SIGKILL)


def fetched(job: dict[str, Any], count: int) -> None:
    wait_for(lambda: len(list(Path(job["run_dir"]).glob("*/checkpoint/4.checkpoint"))) == count)


def test_the_watcher_brings_a_fetched_checkpoint_and_wait_replaces_the_watcher(lab: Lab, tmp_path: Path, limit: Path, expected: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MY_TOKEN", "very-secret-value")
    job = submit(spec(few(lab, 2), tmp_path, "job", CONF, recover=True, secrets=["MY_TOKEN"], **MORE))
    first = watcher(job)
    assert os.getsid(first["pid"]) == first["pid"] and status("job")["watcher"]["state"] == "running"
    wait_for(lambda: step(lab.hosts[0], job) == 6)
    fetched(job, 2)
    (there(lab.hosts[1], job, "worker_1") / "checkpoint" / "4.checkpoint").write_bytes(b"damaged")
    (there(lab.hosts[0], job, "ps") / "checkpoint" / "evaluations.jsonl").write_text("damaged")
    kill(job, "ps")
    wait_for(lambda: "job continues from step 4" in log(job))
    assert "job continues from step 4" in manager("status", "job").stdout

    processes.send(first, signal.SIGKILL)
    wait_for(lambda: status("job")["watcher"]["state"] == "gone")
    assert "watcher: gone" in manager("status", "job").stdout
    wait_for(lambda: events(there(lab.hosts[0], job, "ps").parent, "resumed"))
    kill(job, "ps")
    with monkeypatch.context() as patch:
        patch.delenv("MY_TOKEN")
        done = manager("wait", "job")
    assert done.returncode == 100 and "MY_TOKEN not in the environment" in done.stderr, done.stderr
    limit.write_text("99")
    done = manager("wait", "job")
    assert done.returncode == 0 and "job continues from step 4" in done.stderr, done.stderr
    assert digests(job["run_dir"]) == expected and status("job")["watcher"]["state"] == "ended"
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and b"very-secret-value" in path.read_bytes()]
    nothing_left(job)


def test_two_watchers_act_once_and_resume_starts_a_new_one(lab: Lab, tmp_path: Path, limit: Path, expected: Any) -> None:
    job = submit(spec(few(lab, 2), tmp_path, "job", CONF, recover=True, **MORE))
    second = begin("wait", "job", "--recover", stderr=subprocess.PIPE, text=True)
    wait_for(lambda: step(lab.hosts[0], job) == 6)
    fetched(job, 2)
    kill(job, "ps")
    wait_for(lambda: events(there(lab.hosts[0], job, "ps").parent, "resumed") and step(lab.hosts[0], job) == 6)
    assert manager("stop", "job").returncode == 0
    said = second.communicate()[1]  # it also shows the lines of the first
    assert second.returncode == 103 and said.count("recovering") == 1 and ledger.find("job")[0].resumes == 1, said
    first = watcher(job)
    assert not processes.alive(first)
    limit.write_text("99")
    assert manager("resume", "job", "--follow").returncode == 0
    assert watcher(job) != first and digests(job["run_dir"]) == expected


def test_a_job_on_one_host_moves_without_the_files_beside_its_spec(lab: Lab, tmp_path: Path, limit: Path, expected: Any) -> None:
    _, host, spare, _ = lab.hosts
    more = {"study": {"grid": {"seed": [1]}, "on_workers": True}, **MORE}
    job = submit(spec(few(lab, 2), tmp_path, "cells", CONF, **more))
    wait_for(lambda: step(host, job) == 6)
    assert manager("wait", "cells", "--checkpoints", "--timeout", "0").returncode == 101
    assert manager("clean", "--older-than", "0s", "--yes").returncode == 0
    host.stop()
    kill(job, "ps")
    shutil.rmtree(Path(host.home, "kuiper", "runs"))
    (tmp_path / "held.py").write_text("import a_module_that_no_host_has\n")
    limit.write_text("99")
    done = manager("wait", "cells", "--recover", "--give-up-after", "0", "--spare", spare.known_as)
    assert done.returncode == 0 and "continues from step 4" in done.stderr, done.stderr
    assert digests(job["run_dir"]) == expected
    host.start()
    clean_everything()
    assert not list(tmp_path.glob("logs/.code/*"))


def test_a_host_that_is_cut_off_from_the_server_is_replaced(network: Lab, tmp_path: Path, limit: Path, expected: Any) -> None:
    server, worker, spare, _ = network.hosts
    job = submit(spec(few(network, 2), tmp_path, "job", CONF, recover={"spares": [spare.address], "every": "1s"}, **MORE))
    wait_for(lambda: step(server, job) == 6)
    subprocess.run(worker.inside(["ip", "route", "add", "blackhole", server.address]), check=True)
    limit.write_text("99")
    done = manager("wait", "job")
    assert done.returncode == 0 and f"{worker.address} is cut off" in log(job), done.stderr
    assert digests(job["run_dir"]) == expected and status("job")["processes"][1]["host"] == spare.address


def test_one_of_two_peers_that_are_cut_off_from_each_other_is_replaced(network: Lab, tmp_path: Path, limit: Path) -> None:
    conf = {key: value for key, value in CONF.items() if key not in ("worker_momentum", "f", "aggregator")}
    conf |= {"algorithm": "d_psgd", "topology": "ring", "join_timeout": 25, "silence": 5}
    limit.write_text("99")
    expected = digests(forked.follow(write_spec(tmp_path, "calm", conf, 0, allow=["held"]), simulate=True))
    limit.write_text("6")
    server, first, second, spare = network.hosts
    job = submit(spec(few(network, 3), tmp_path, "job", conf, recover={"spares": [spare.address], "every": "1s"}, **MORE))
    wait_for(lambda: step(server, job) == 6)
    subprocess.run(first.inside(["ip", "route", "add", "blackhole", second.address]), check=True)
    limit.write_text("99")
    done = manager("wait", "job")
    assert done.returncode == 0 and "keep failing" in log(job), done.stderr
    assert digests(job["run_dir"]) == expected
    assert spare.address in [process["host"] for process in status("job")["processes"]]


def test_tries_that_a_full_disk_prevents_use_no_attempt(network: Lab, tmp_path: Path, limit: Path, expected: Any) -> None:
    _, host, spare, _ = network.hosts
    runs = f"{host.home}/kuiper/runs"
    host.mount(runs, "size=2m")
    job = submit(spec(few(network, 2), tmp_path, "cells", CONF, study={"grid": {"seed": [1]}, "on_workers": True}, **MORE))
    wait_for(lambda: step(host, job) == 6)
    subprocess.run(host.inside(["sh", "-c", 'cat /dev/zero > "$1/ballast"', "sh", runs]), capture_output=True)
    limit.write_text("99")
    assert manager("wait", "cells").returncode == 100
    subprocess.run(host.inside(["mount", "-o", "remount,ro", runs]), check=True)  # or the next try would find a few free pages
    done = manager("wait", "cells", "--recover", "--attempts", "1", "--spare", spare.address)
    assert done.returncode == 0 and done.stderr.count("no attempt is used") == 2 and "continues from step 4" in done.stderr, done.stderr
    assert digests(job["run_dir"]) == expected and status("cells")["processes"][0]["host"] == spare.address


def test_trust_accepts_the_keys_of_the_spares(lab: Lab, tmp_path: Path, limit: Path) -> None:
    spare = lab.hosts[-1]
    path = spec(few(lab, 2), tmp_path, "job", CONF, recover={"spares": [{"host": spare.address, "port": spare.port}]}, **MORE)
    known_hosts().unlink()
    assert manager("trust", str(path), "--yes").returncode == 0 and spare.known_as in known_hosts().read_text()


def test_setup_and_doctor_include_the_spares(network: Lab, tmp_path: Path, limit: Path) -> None:
    server, _, spare, _ = network.hosts
    path = str(spec(few(network, 2), tmp_path, "job", CONF, recover={"spares": [spare.address]}, environment="none", **MORE))
    assert spare.address in [host["host"] for host in json.loads(manager("setup", path, "--json").stdout)]
    subprocess.run(spare.inside(["ip", "route", "add", "blackhole", server.address]), check=True)
    findings = json.loads(manager("doctor", path, "--json").stdout)
    assert [(one["host"], one["subject"]) for one in findings if one["verdict"] == "wrong"] == [(spare.address, "server")]


def test_a_stop_during_a_move_is_a_stop(lab: Lab, tmp_path: Path, limit: Path) -> None:
    """The spare's survey runs the setup command, which holds the move until `stop` waits for it."""
    _, host, spare, _ = lab.hosts
    limit.write_text("2")
    gate = tmp_path / "gate"
    hold = f"if test -e '{gate}'; then touch '{gate}.reached'; while test -e '{gate}'; do sleep 0.05; done; fi"
    more = {"study": {"grid": {"seed": [1]}, "on_workers": True}, "setup_commands": [hold], **MORE}
    job = submit(spec(few(lab, 2), tmp_path, "cells", CONF, **more))
    wait_for(lambda: step(host, job) == 2)
    host.stop()
    kill(job, "ps")
    gate.touch()
    waiting = begin("wait", "cells", "--recover", "--give-up-after", "0", "--spare", spare.known_as)
    wait_for(gate.with_suffix(".reached").exists)
    stopping = begin("stop", "cells", stdout=subprocess.PIPE, text=True)
    lock = f":{(tmp_path / 'state' / 'kuiper' / 'locks' / 'cells').stat().st_ino} "
    wait_for(lambda: any("->" in line and lock in line for line in Path("/proc/locks").read_text().splitlines()))
    gate.unlink()
    assert "is STOPPED" in stopping.communicate()[0] and waiting.wait() == 103
    assert status("cells")["state"] == "STOPPED"
    nothing_left(job)
