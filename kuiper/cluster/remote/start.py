"""Start processes that are staged: each gets an agent in a session of its own.

One of a submit of several jobs gets it from the queue, when its turn has come.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from typing import Any

from .files import first_error, read
from .folders import plan_of
from .protocol import NOT_REACHED, PORTS_TAKEN, PROCESS_MARKER, PROGRAM, RUN_MARKER

AGENT_SIGNALS = signal.SIGCHLD, signal.SIGTERM


def start_command(folders: list[str]) -> int:
    """Start the processes of FOLDER...; exit code 0 also for those that are supervised or have ended already."""
    folders = [os.path.abspath(folder) for folder in folders]
    plans = {folder: plan_of(folder) for folder in folders}
    for path in {plan["server"] for plan in plans.values() if plan.get("server")}:
        from .ports import reach  # on the server's host one does without it

        problem = reach(read(path))
        if problem:
            sys.stderr.write("%s\n" % problem)
            return NOT_REACHED
    waiting = [folder for folder in folders if plans[folder].get("series")]
    begun = {folder: agent_of(folder, plans[folder], dict(os.environ)) for folder in folders if folder not in waiting}
    said = {}
    if waiting:
        from .queue_client import enqueue  # most starts do without it

        said = enqueue(waiting)
    for folder, child in begun.items():
        assert child.stdout is not None
        said[folder] = child.stdout.readline().decode().strip()
        child.returncode = 0  # not ours to wait for
    return report({folder: said[folder] for folder in folders})


def report(said: dict[str, str]) -> int:
    """Print what became of each folder, and return the exit code for all of them."""
    code = 0
    for folder, line in said.items():
        if not line or line.startswith("cannot"):
            sys.stderr.write(
                "%s: the agent ended at once: %s\n" % (os.path.basename(folder), line or first_error(folder))
            )
            code = PORTS_TAKEN if line.startswith("cannot listen") else 1
        else:
            print(line)
    return code


def agent_of(
    folder: str, plan: dict[str, Any], env: dict[str, str], program: str = PROGRAM, handed: bool = False, **more: Any
) -> subprocess.Popen[bytes]:
    """Start the agent of one process; it prints a line when the process runs.

    Args:
        env: the environment to run in.
        program: where this program is.
        handed: whether something is handed over to it through its standard input.
        more: for Popen.
    """
    env = dict(env)
    env.update({RUN_MARKER: plan["run_id"], PROCESS_MARKER: plan["process"]})
    words = [sys.executable, "-I", program, "supervise", folder] + (["handed"] if handed else [])
    with open(os.path.join(folder, "log"), "ab") as log:
        return subprocess.Popen(
            words, env=env, cwd="/", stdin=subprocess.PIPE if handed else subprocess.DEVNULL, stdout=subprocess.PIPE,
            stderr=log, start_new_session=True, **{"preexec_fn": block_signals, **more},
        )  # fmt: skip


def block_signals() -> None:
    """Keep, in a new agent, the signals that come before it can take them."""
    signal.pthread_sigmask(signal.SIG_BLOCK, AGENT_SIGNALS)
