"""The timeouts of agents, the mesh, SSH connections and the watcher, in seconds.

The constants are deadlines for something that normally succeeds, or the intervals of the signs of life that such a
deadline relies on. A busy machine needs them in full. The functions are waits that last that long only when something
has failed. The test suite shortens those with the environment variable `SCALE`, which is not meant for users.
"""

from __future__ import annotations

import os

SCALE = "KUIPER_TEST_TIME_SCALE"

# Agents
HEARTBEAT = 2.0
LEFTOVER_GRACE = 2.0
"""Between SIGTERM and SIGKILL for the processes that a job leaves behind."""
SIGTERM_LAG = 1.0
"""For the agent of a terminated process to receive a SIGTERM of its own."""
SCHEDULER_GRACE = 25.0
"""For a last checkpoint after Slurm's SIGTERM: less than its default KillWait, so that the end is recorded."""
STALLED_WRITE = 20.0
"""For a write to show progress, once the default grace period is over."""
STOP_MARGIN = 8.0
"""For an agent to kill and sweep after the grace period."""
KILL = 60.0
"""For a hung process to die of SIGKILL. After that, it counts as stuck in a driver."""
NOTIFY = 90.0
"""For telling the server that a process will not return."""
REACH = 6.0
"""For a host to connect to the server's port."""

# The mesh. The spec sets two more: `join_timeout` and `silence`.
HANDSHAKE = 5.0
DIAL_GRACE = 2 * HANDSHAKE
"""Processes wait this much longer than others dial them, so that the one that knows the cause reports it first."""
LATE_JOINERS = 5.0
"""For the other processes to join once one has joined with different data."""
FRAME = 60.0
"""For a frame to be complete after it has begun. Large frames get more time."""
MESH_CLOSE = 5.0
END_REPORT = 60.0
"""For a process to reach the server in order to report its end."""

# Commands on hosts
CONNECT = 10.0
"""For each stage of opening an SSH connection."""
ANSWER = 20.0
"""For a host to report the state of its processes, or to continue a transfer."""
START = 30.0
STOP = 30.0
"""For a host to connect and to search for processes, in addition to `grace`."""
FETCH = 120.0

# The watcher
WATCHER_HEARTBEAT = 10.0
WATCHER_SILENCE = 180.0
"""Without a heartbeat, until another machine counts the watcher as gone."""
COPY_INTERVAL = 300.0
"""Between two copies of the checkpoints of a running job whose spec sets no interval for them."""
NODE_SILENCE = 60.0
"""Without a heartbeat, until a process is lost although its scheduler's job goes on: its node may be down."""
LEAST_PATIENCE, PATIENCE = 10.0, 600.0
"""The range of the default time for which a host may be silent before it is given up."""
LAST_PROCESSES = 10.0
"""For the other processes of a job to end after rank 0."""


def restart_pause(failures: int = 1) -> float:
    """Return the pause before an agent restarts a process that has failed so often in a row."""
    return _scaled((1.0, 4.0, 16.0, 30.0)[: max(1, failures)][-1])


def recovery_pause(tries: int) -> float:
    """Return the pause after the watcher has tried so often to recover a job that writes no new checkpoint."""
    return _scaled((2.0, 6.0, 20.0, 60.0, 180.0, 600.0)[: max(1, tries)][-1])


def script_follows() -> float:
    """Return how long the other scripts of a job may go on after that of rank 0 has finished."""
    return _scaled(60.0)


def given_up_pause() -> float:
    """Return the pause between two calls to a host that was given up."""
    return _scaled(10.0)


def requeue_silence() -> float:
    """Return how long a process may be silent while its server's heartbeats go on, until Slurm's job is requeued."""
    return _scaled(NODE_SILENCE)


def probe_interval() -> int:
    """Return the time between two probes of an idle SSH connection. It is lost when three go unanswered."""
    return max(1, round(_scaled(5.0)))


def _scaled(seconds: float) -> float:
    return seconds * float(os.environ.get(SCALE) or 1)
