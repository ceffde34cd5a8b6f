"""Tell the user what a `stop` waits for."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.launchers.direct import agent_report
from kuiper.cluster.runs.ledger import Job
from kuiper.display.output import note
from kuiper.errors import KuiperError

_SECONDS, _SHOWN = 2.0, 3


@contextmanager
def telling_waits(jobs: Sequence[Job]) -> Iterator[None]:
    """While a `with` block stops jobs, print one line for each of the first few that take their time."""
    done = threading.Event()
    threading.Thread(target=_tell, args=([job for job in jobs if job.final is None], done), daemon=True).start()
    try:
        yield
    finally:
        done.set()


def _tell(jobs: Sequence[Job], done: threading.Event) -> None:
    servers = {(job.host_run(job.processes[0]).address, str(job.at(job.processes[0]).folder)): job for job in jobs}
    lines: list[str] = []
    while servers and not lines and not done.wait(_SECONDS):
        for address in {address for address, _ in servers}:
            with suppress(KuiperError):  # The stop itself reports a host that fails.
                report = agent_report(connect(address), [folder for one, folder in servers if one == address])
                for folder, facts in report["folders"].items():
                    if not facts["exit.json"] and (waits := facts.get("checkpoint_plan", {}).get("waits")):
                        lines.append(f"{servers[address, folder].job_name} waits for {waits}")
    for line in () if done.is_set() else lines[:_SHOWN]:
        note(line)
