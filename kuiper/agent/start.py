"""Start staged processes. Each gets an agent in a session of its own, at once or from the queue."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from typing import Any

from .files import first_error, read
from .folders import markers_of, read_order
from .protocol import PROGRAM, Reply, parse_reply

AGENT_SIGNALS = signal.SIGCHLD, signal.SIGTERM


def start_command(words: list[str]) -> int:
    """Run `start FOLDER...`, which returns once each process runs or is queued.

    A process that is running or has ended is left alone, and is no error.
    """
    orders = {folder: read_order(folder) for folder in map(os.path.abspath, words)}
    for server in filter(None, map(read, {order.get("server") or "" for order in orders.values()})):
        from .ports import reach  # socket is slow to import

        reach(server["host"], server["port"])
    queued = [folder for folder, order in orders.items() if order.get("series") or order.get("gpu")]
    agents = {folder: spawn_agent(folder, dict(os.environ)) for folder in orders if folder not in queued}
    replies: dict[str, Reply] = {}
    if queued:
        from .queue_client import enqueue  # as above

        replies = enqueue(queued)
    for folder, agent in agents.items():
        replies[folder] = reply_of(agent)
        agent.returncode = 0  # it outlives this process
    code = 0
    for folder in orders:
        reply = replies[folder]
        if reply.code:
            why = reply.text or first_error(folder)
            sys.stderr.write("%s: the agent ended at once: %s\n" % (os.path.basename(folder), why))
            code = reply.code
        else:
            print(reply.text)
    return code


def spawn_agent(
    folder: str, env: dict[str, str], program: str = PROGRAM, handover: bool = False, **options: Any
) -> subprocess.Popen[bytes]:
    """Start the agent of one process.

    Args:
        handover: the agent reads a `Handover` from its standard input.
        options: further arguments of Popen.
    """
    env = {**env, **markers_of(read_order(folder))}
    words = [sys.executable, "-I", program, "supervise", folder] + (["handed"] if handover else [])
    with open(os.path.join(folder, "log"), "ab") as log:
        return subprocess.Popen(
            words, env=env, cwd="/", stdin=subprocess.PIPE if handover else subprocess.DEVNULL, stdout=subprocess.PIPE,
            stderr=log, start_new_session=True, **{"preexec_fn": block_signals, **options},
        )  # fmt: skip


def reply_of(agent: subprocess.Popen[bytes]) -> Reply:
    """Wait until an agent reports that its process runs, or why it cannot."""
    assert agent.stdout is not None
    return parse_reply(agent.stdout.readline().decode())


def block_signals() -> None:
    """Block the signals that an agent waits for, so that none is lost while it starts."""
    signal.pthread_sigmask(signal.SIG_BLOCK, AGENT_SIGNALS)
