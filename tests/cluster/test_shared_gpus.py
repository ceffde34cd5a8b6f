"""Real queues and agents wait for the cards of a stand-in nvidia-smi, under two accounts and on two hosts."""

import json
import os
import pwd
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import look
from kuiper.agent.cards import claims
from kuiper.cluster.commands.doctor import examine
from kuiper.cluster.hosts.agent import FOLDER
from kuiper.cluster.runs import watch
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.stop import stop_all
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.cluster.accounts import changed
from tests.support.agents import RUN_ID, sh, until
from tests.support.cards import NO_PID, Smi, gpu_order
from tests.support.stand_in_jobs import launch

WORK = 'echo "$KUIPER_GPU" > card.new; mv card.new card; until [ -e end ]; do sleep 0.1; done'
LISTEN = {"address": "127.0.0.1", "host": "127.0.0.1", "ports": None}


class Process:
    """A staged process that records its card, and runs until `end` is called."""

    def __init__(self, root: Path, smi: Smi, job: str, name: str = "ps", user: str | None = None, **order: Any) -> None:
        self.run_id = f"{RUN_ID}-{job}"
        self.folder, self.user = root / f"{smi.folder.name}-{user}" / job / self.run_id / name, user
        self.folder.mkdir(parents=True)
        if user:
            shutil.chown(self.folder, user)
        self.env = {"PATH": smi.path}
        self.program = ["/usr/bin/python3", "-I", str(root / "agent")] if user else [sys.executable, "-I", str(FOLDER)]
        order = {"run_id": self.run_id, "process": name, "argv": sh(WORK), "cwd": str(self.folder), **order}
        (self.folder / "agent.json").write_text(json.dumps({"gpu": gpu_order(), **order}))

    def agent(self, *words: str) -> None:
        subprocess.run([*self.program, *words], env=self.env, user=self.user, cwd="/", check=True, timeout=60)

    def start(self) -> Process:
        self.agent("start", str(self.folder))
        return self

    def end(self) -> None:
        (self.folder / "end").touch()

    @property
    def card(self) -> str:
        return (self.folder / "card").read_text().strip() if (self.folder / "card").exists() else ""

    @property
    def reason(self) -> str:
        return look.report([str(self.folder)])["folders"][str(self.folder)].get("queue", "")


@pytest.fixture
def root() -> Iterator[Path]:
    """A folder that all accounts can enter."""
    with tempfile.TemporaryDirectory(prefix="kuiper-cards-") as folder:
        os.chmod(folder, 0o755)
        yield Path(folder)


@pytest.fixture
def accounts(root: Path) -> Iterator[list[str]]:
    if os.geteuid() or not shutil.which("useradd") or not os.path.exists("/usr/bin/python3"):
        pytest.skip("needs root, who may add users, and a Python that they can run")
    shutil.copytree(FOLDER, root / "agent")
    names = [f"kuiper-{os.getpid()}-{name}" for name in ("ann", "ben")]
    try:
        for name in names:
            changed("useradd", "-M", "-N", name)
        yield names
    finally:
        for name in names:
            changed("userdel", "-f", name)


@pytest.fixture
def stage(root: Path) -> Iterator[Callable[..., Process]]:
    staged: list[Process] = []

    def add(*words: Any, **order: Any) -> Process:
        staged.append(Process(root, *words, **order))
        return staged[-1]

    yield add
    for process in staged:
        process.agent("stop", process.run_id, "0", str(process.folder))


def test_two_accounts_never_take_the_same_card(root: Path, accounts: list[str], stage: Callable[..., Process]) -> None:
    """Neither process ever appears in nvidia-smi, so only the claim keeps them apart."""
    smi = Smi(root / "node")
    both = [stage(smi, name[-3:], user=name) for name in accounts]
    with ThreadPoolExecutor() as pool:
        list(pool.map(Process.start, both))
    until(lambda: any(one.card for one in both))
    first, second = sorted(both, key=lambda one: not one.card)
    until(lambda: f"GPU 0 is used by {first.user}" in second.reason)
    assert first.card == smi.uuids[0] and not second.card
    [claim] = [one for one in claims() if one.uuid == first.card]
    assert claim.user == pwd.getpwnam(first.user).pw_uid

    # The claim vanishes with its killed agent. From then on, nvidia-smi shows whose process is left on the card.
    until((first.folder / "proc.json").exists)
    process, agent = (json.loads((first.folder / name).read_text())["pid"] for name in ("proc.json", "agent.lock"))
    second.agent("withdraw", str(second.folder))
    smi.show((0, process, 700))
    os.kill(agent, signal.SIGKILL)
    until(lambda: claim not in claims())
    second = stage(smi, "third").start()
    until(lambda: f"GPU 0 is used by {first.user}" in second.reason)
    first.end()
    smi.show()
    until(lambda: second.card == smi.uuids[0])


def test_a_series_fills_the_cards_and_a_named_card_holds_up_no_other(root: Path, stage: Callable[..., Process]) -> None:
    smi, file = Smi(root / "node", 2), root / "series.json"
    smi.show((0, NO_PID, 500))
    jobs = [
        stage(smi, f"job{position}", gpu=gpu_order(4000, index=index), series={"file": str(file), "position": position})
        for position, index in enumerate([0, 1, None, None])
    ]
    file.write_text(json.dumps({"at_once": 4, "runs": [str(job.folder.parent) for job in jobs]}))
    jobs[0].agent("start", *(str(job.folder) for job in jobs))
    until(lambda: jobs[1].card and jobs[2].card and "GPU 1 has 2000 of the 4000 MiB needed" in jobs[3].reason)
    assert [job.card for job in jobs] == ["", smi.uuids[1], smi.uuids[1], ""]
    jobs[1].end()
    until(lambda: jobs[3].card == smi.uuids[1])
    assert "GPU 0 is used by an unknown user" in jobs[0].reason


def test_an_idle_notebook_in_a_container_holds_up_no_job(root: Path, stage: Callable[..., Process]) -> None:
    smi = Smi(root / "node")
    smi.show((0, NO_PID, 420))
    job = stage(smi, "x").start()
    until(lambda: "is used by an unknown user" in job.reason)
    smi.show((0, NO_PID, 420), utilization=0)
    until(lambda: job.card == smi.uuids[0])


def test_a_job_does_not_wait_for_ever_for_nvidia_smi_or_a_prohibited_card(root: Path, stage: Callable[..., Process]) -> None:
    failing = Smi(root / "a")
    failing.fail()
    unchecked, without = stage(failing, "x", join_timeout=0.5).start(), stage(Smi(root / "b", mode="Prohibited"), "y").start()
    until(lambda: (unchecked.folder / "card").exists() and without.card)
    assert (unchecked.card, without.card) == ("", "none")


def span(stage: Callable[..., Process], job: str, first: Smi, second: Smi, **order: Any) -> list[Process]:
    """Start a job with its server on one host and a worker on another. Each fills a card."""
    order["gpu"] = gpu_order(6000, processes=2)
    server = stage(first, job, listen=LISTEN, **order).start()
    return [server, stage(second, job, "worker_1", server=str(server.folder / "endpoint.json"), **order).start()]


def test_jobs_on_two_hosts_hold_nothing_while_they_wait(root: Path, stage: Callable[..., Process]) -> None:
    """The servers are on different hosts, so each job would take one card and wait for the other."""
    a, b = Smi(root / "a"), Smi(root / "b")
    b.show((0, NO_PID, 500))
    jobs = [span(stage, "x", a, b), span(stage, "y", b, a)]
    until(lambda: all("is used by an unknown user" in process.reason for job in jobs for process in job))
    assert not {claim.uuid for claim in claims()} & {*a.uuids, *b.uuids}
    assert not any((process.folder / "proc.json").exists() for job in jobs for process in job)

    endpoint = json.loads((jobs[0][0].folder / "endpoint.json").read_text())
    with socket.create_connection((endpoint["host"], endpoint["port"]), 60) as stranger:
        stranger.sendall(b'{"processes": 1, "round": 0, "reason": "never"}\n')
        assert stranger.recv(1) == b""

    b.show()
    until(lambda: any(all(process.card for process in job) for job in jobs))
    first, second = sorted(jobs, key=lambda job: not job[0].card)
    assert {process.card for process in first} == {*a.uuids, *b.uuids} and not any(one.card for one in second)
    for process in first:
        process.end()
    until(lambda: all(process.card for process in second))


def test_a_host_that_is_gone_is_not_waited_for(root: Path, stage: Callable[..., Process]) -> None:
    a, b = Smi(root / "a"), Smi(root / "b")
    a.show((0, NO_PID, 500))
    alone = stage(b, "x", listen=LISTEN, gpu=gpu_order(processes=2), join_timeout=0.5).start()
    server, worker = span(stage, "y", a, b, join_timeout=2)
    until(lambda: worker.reason)
    server.agent("stop", server.run_id, "0", str(server.folder))
    until(lambda: alone.card and worker.card)


def test_a_submitted_job_is_queued_and_starts_by_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    smi = Smi(tmp_path / "bin", 2)
    smi.show((0, NO_PID, 500), (1, NO_PID, 500))
    monkeypatch.setenv("PATH", smi.path)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    conf = {"algorithm": "parameter_server", "model": "softmax", "dataset": "synthetic", "steps": 2, "device": "cuda",
            "num_workers": 2}
    keys = {"job_name": "x", "log_path": str(tmp_path / "logs"), "ps_ip": "localhost", "worker_ips": ["localhost:2"]}
    (tmp_path / "conf.yml").write_text(json.dumps({**keys, "job_conf": conf}))
    spec = load(tmp_path / "conf.yml")
    [job] = launch(spec, compose, argv=lambda process, run_dir: sh(f"echo $KUIPER_GPU > {run_dir}/{process.name}/card"))
    try:
        [status] = watch.observe([job], detailed=True)
        assert {one.state for one in (status, *status.processes)} == {State.QUEUED}
        assert status.reason.endswith("GPU 0 is used by an unknown user; GPU 1 is used by an unknown user")
        smi.show((0, NO_PID, 500))
        until(lambda: watch.observe([job], detailed=True)[0].over)
    finally:
        stop_all([job], grace=0.0)
    assert [path.read_text().strip() for path in job.run_dir.glob("*/card")] == [smi.uuids[1]] * 3
    assert [(one.subject, one.detail) for one in examine(spec) if one.subject.startswith("GPU")] == [
        ("GPU 0", "9500 of 10000 MiB free; used by an unknown user"), ("GPU 1", "10000 of 10000 MiB free; used by nobody"),
    ]
