"""A batch scheduler in few lines, with real processes, for the launcher of docs/slurm.md#other-schedulers.

    toy submit [--after=ID] SCRIPT    queue a script with a line `#TOY --name=NAME --processes=N`; prints the job's id
    toy list                          print ID NAME STATE REASON of each job that waits or runs
    toy delete ID...                  end jobs

It runs a script N times at once, with TOY_RANK from 0, as soon as N of its SLOTS are free. Ended jobs are forgotten.
"""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from typing import Any

SLOTS = 3


class Scheduler:
    def __init__(self) -> None:
        self.jobs: dict[str, dict[str, Any]] = {}
        self.count = 0

    def submit(self, *words: str) -> str:
        found = re.search(r"#TOY --name=(\S+) --processes=(\d+)", open(words[-1]).read())
        assert found, "the script has no line #TOY"
        self.count += 1
        after = words[0].removeprefix("--after=") if len(words) > 1 else ""
        self.jobs[str(self.count)] = {"name": found[1], "size": int(found[2]), "script": words[-1], "after": after, "tasks": []}
        return str(self.count)

    def list(self) -> str:
        return "\n".join(f"{number} {job['name']} {'R' if job['tasks'] else 'Q not enough slots'}" for number, job in self.jobs.items())

    def delete(self, *numbers: str) -> str:
        for number in numbers:
            for task in self.jobs[number]["tasks"] if number in self.jobs else ():
                os.killpg(task.pid, signal.SIGTERM)
            if number in self.jobs and not self.jobs[number]["tasks"]:
                del self.jobs[number]
        return ""

    def schedule(self) -> None:
        """Forget jobs that have ended, and start those whose turn has come."""
        for number, job in list(self.jobs.items()):
            if job["tasks"] and all(task.poll() is not None for task in job["tasks"]):
                del self.jobs[number]
        for job in self.jobs.values():
            free = SLOTS - sum(len(one["tasks"]) for one in self.jobs.values())
            if not job["tasks"] and job["size"] <= free and job["after"] not in self.jobs:
                job["tasks"] = [
                    subprocess.Popen(["sh", job["script"]], env={**os.environ, "TOY_RANK": str(rank)}, start_new_session=True)
                    for rank in range(job["size"])]


def serve(listener: socket.socket) -> None:
    """Answer requests, one after the other, for as long as this process lives."""
    scheduler = Scheduler()
    listener.settimeout(0.02)
    while True:
        scheduler.schedule()
        try:
            connection, _ = listener.accept()
        except TimeoutError:
            continue
        with connection, connection.makefile("rw") as stream:
            verb, *words = json.loads(stream.readline())
            stream.write(getattr(scheduler, verb)(*words))


if __name__ == "__main__":
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(os.environ["TOY_SOCKET"])
        with connection.makefile("rw") as stream:
            stream.write(json.dumps(sys.argv[1:]) + "\n")
            stream.flush()
            sys.stdout.write(stream.read())
