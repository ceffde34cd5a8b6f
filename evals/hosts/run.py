"""Time, connections and bytes of jobs on very many hosts, for the submitter and for the whole machine.

    python -m evals.hosts.run [HOSTS]        200 hosts: about ten minutes; writes results.md beside it

Hosts are sshds on 127.0.0.2 and on, which share this machine's cores with the submitter; processes do nothing.
"""

import json
import os
import resource
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

from evals.machine import measured_with
from kuiper.cluster.hosts import ssh_config
from kuiper.cluster.runs import watch
from kuiper.cluster.runs.stop import stop
from tests.cluster.idle import counted, submit_idle, write_spec
from tests.cluster.lab import Lab

HERE = Path(__file__).parent
HOSTS = 200
PHASES = {
    "reached": "connected",
    "python": "checked",
    "code": "sent the code",
    "staged": "staged",
    "worker": "started",
    "RUNNING": "running",
}
"""First word that a submit says of a host -> how far the host is then."""


counts: Counter[str] = Counter()
"""Connections, bytes both ways, and processes of this process."""


class CountedSocket(socket.socket):
    """A connection whose bytes are counted."""

    def send(self, data: Any, *flags: int) -> int:
        sent = super().send(data, *flags)
        counts["bytes"] += sent
        return sent

    def recv(self, size: int, *flags: int) -> bytes:
        data = super().recv(size, *flags)
        counts["bytes"] += len(data)
        return data


def now() -> Counter[str]:
    """Return the counts, and the seconds and CPU seconds of this process and its children."""
    used = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    cpu = sum(usage.ru_utime + usage.ru_stime for usage in used)
    return Counter({**counts, "seconds": time.monotonic(), "cpu": cpu})


def count() -> None:
    """Count from now on."""
    connect, ask = socket.create_connection, ssh_config._ask_ssh

    def connected(*address: Any) -> socket.socket:
        counts["connections"] += 1
        return CountedSocket(fileno=connect(*address).detach())

    def asked(*words: Any) -> Any:
        counts["processes"] += 1
        return ask(*words)

    socket.create_connection, ssh_config._ask_ssh = connected, asked  # type: ignore[assignment]


def measure(conf: str) -> None:
    """Submit a spec, look at its job and stop it; print as JSON what each part took."""
    count()
    begun, last, parts = now(), dict[str, float](), dict[str, Any]()

    def progress(line: str, host: str = "") -> None:
        word = next((word for word in PHASES if host and line.startswith(word)), "")
        last[word] = time.monotonic() - begun["seconds"]

    def ended(part: str) -> None:
        parts[part] = now()
        parts[part].subtract(begun)
        begun.update(parts[part])

    job = submit_idle(Path(conf), progress=progress)
    ended("submit")
    watch.observe([job], detailed=True)
    ended("status")
    assert stop(job, grace=5).state == "STOPPED"
    ended("stop")
    print(json.dumps({"phases": {word: last[word] for word in PHASES}, "parts": parts}))


def table(title: str, result: dict[str, Any], hosts: int) -> list[str]:
    """Return the rows of one submit, status and stop."""
    rows = [
        f"{title}:", "",
        "| | seconds | CPU seconds of the submitter | subprocesses | connections per host | kB per host |",
        "|---|---|---|---|---|---|",
    ]  # fmt: skip
    for name, part in result["parts"].items():
        rows.append(
            f"| {name} | {part['seconds']:.1f} | {part['cpu']:.1f} | {part.get('processes', 0)} | "
            f"{part.get('connections', 0) / hosts:.1f} | {part['bytes'] / hosts / 1e3:.0f} |"
        )
    said = ", ".join(f"{name} {result['phases'][word]:.1f}" for word, name in PHASES.items())
    return [*rows, "", f"Seconds until the last host was {said}.", ""]


def main(hosts: int) -> int:
    with tempfile.TemporaryDirectory(prefix="kuiper-hosts-") as folder:
        os.environ["XDG_STATE_HOME"] = f"{folder}/state"
        lab = Lab.up(Path(folder, "lab"), hosts)
        try:
            known = Path(folder, "state", "kuiper", "known_hosts")
            known.parent.mkdir(parents=True)
            known.write_text(lab.known_hosts())
            conf = write_spec(lab, "many", hosts)
            lines = [f"{hosts} hosts. {measured_with()}", ""]
            for title in ("First submit", "With the code already on the hosts"):
                with counted(lab) as most:
                    words = [sys.executable, "-m", "evals.hosts.run", "measure", str(conf)]
                    done = subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True)
                lines += table(title, json.loads(done.stdout.splitlines()[-1]), hosts)
                lines += [f"At most {most()} connections at once.", ""]
            print("\n".join(lines), flush=True)
            if hosts == HOSTS:
                (HERE / "results.md").write_text("\n".join(lines))
        finally:
            lab.down()
    return 0


if __name__ == "__main__":
    if sys.argv[1:2] == ["measure"]:
        measure(sys.argv[2])
    else:
        sys.exit(main(int((sys.argv[1:] or [HOSTS])[0])))
