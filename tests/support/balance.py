"""Studies whose jobs are shared out among hosts."""

import time
from functools import partial
from pathlib import Path
from typing import Any

from kuiper.cluster.prepare.attempt import attempt_files
from kuiper.cluster.prepare.code import ENTRY
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.run_dirs import new_run_ids, run_directories
from kuiper.cluster.prepare.run_files import series_files, write_files
from kuiper.cluster.progress import silent
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.cluster.runs.start import rollback_on_failure, start_all
from kuiper.cluster.runs.states import State
from kuiper.cluster.study.balance import Balancer
from kuiper.spec.address import Address
from kuiper.spec.placement import PlacedProcess
from tests.support.agents import until as wait_until

WORK = '#!/bin/sh\necho "$3" >> "${0%/*}/ran"; while test -e "${3%/runs/*}/shut" -o -e "${3%/*}.shut"; do sleep 0.02; done\n'
"""Stands in for Python. Says which run directory it was started for, and ends where there is no file `shut` or `CELL.shut`."""
CELLS = 6
until = partial(wait_until, seconds=300)


def prepared(folder: Path, slow: Address, quick: Address) -> dict[str, PreparedHost]:
    """Two hosts that have the code of a study; the first job of the slow one does not end."""
    for address in (slow, quick):
        entry = Path(address.base, "code", "abc", ENTRY)
        entry.parent.mkdir(parents=True)
        entry.touch()
    Path(slow.base, "shut").touch()
    return {address.host: PreparedHost.at(address, "abc", str(folder / "logs")) for address in (slow, quick)}


def submitted(folder: Path, hosts: dict[str, PreparedHost], at_once: int = 1, **more: Any) -> list[Job]:
    """A study whose cells are dealt to two hosts in turn, and run there `at_once` at a time. `more` goes into their orders."""
    each, python = list(hosts.values()), folder / "python"
    python.write_text(WORK)
    python.chmod(0o755)
    jobs: list[Job] = []
    for number, run_id in enumerate(new_run_ids(CELLS)):
        host = each[number % 2]
        run_dir = folder / "logs" / "study" / f"seed={number}" / run_id
        jobs.append(Job(
            run_dir, f"study/seed={number}", run_dir.name, "simulate", time.time(), 1.0,
            [PlacedProcess("ps", host.address.host)], [HostRun(host.address, host.run_dir(run_dir))], "study", number, at_once=at_once,
        ))  # fmt: skip
    configs: list[dict[str, Any]] = [
        {"job": {"job_name": job.job_name, "mode": "simulate", "allow": []}, "conf": {"ports": None}, "processes": [job.processes[0].record()]}
        for job in jobs
    ]
    series = {job.processes[0].host: f"{job.host_runs[0].run_dir}/series.json" for job in reversed(jobs)}

    def files() -> list[Any]:
        made = series_files(jobs, series)
        for job, config in zip(jobs, configs, strict=True):
            [process] = job.processes
            code = str(hosts[process.host].code)
            order = {
                "run_id": job.run_id, "process": "ps", "argv": [str(python)],
                "env": {"PYTHONPATH": code}, "cwd": code, "choose_python": False, "secrets": ["TOKEN"], "grace": 1,
                "duration": None, "series": {"file": series[process.host], "position": job.position}, **more,
            }  # fmt: skip
            made += attempt_files(job, config, {"ps": order}, hosts, {"TOKEN": "secret"}, {"digest": "abc", "files": {}})
        return made

    with run_directories(jobs, configs[0], silent):
        write_files(files(), silent)
    with rollback_on_failure(jobs, silent):
        start_all(jobs, configs, silent)
    return ledger.find("study")


def ran(folder: Path, hosts: dict[str, PreparedHost]) -> list[int]:
    """How many cells each host has begun; none was begun twice."""
    lines = (folder / "ran").read_text().splitlines() if (folder / "ran").exists() else []
    runs = [Path(line) for line in lines]
    assert len({run.name for run in runs}) == len(runs)
    return [sum(run.is_relative_to(host.address.base) for run in runs) for host in hosts.values()]


def share_out(folder: Path, hosts: dict[str, PreparedHost]) -> None:
    """Follow a study until the slow host has the one cell that it has begun, and then to its end."""
    slow, quick = hosts
    jobs, balancer = submitted(folder, hosts), Balancer()
    other = ledger.find("study")  # of a follower that knows of no move
    until(lambda: [status.state for status in balancer.observe(jobs)].count(State.SUCCEEDED) == CELLS - 1)
    assert ran(folder, hosts) == [1, CELLS - 1]
    Path(hosts[slow].address.base, "shut").unlink()
    until(lambda: all(status.state is State.SUCCEEDED for status in watch.observe(other)))
    assert [job.processes[0].host for job in other].count(quick) == CELLS - 1
    assert not [path for host in hosts.values() for path in Path(host.address.base).rglob("secrets.json")]
