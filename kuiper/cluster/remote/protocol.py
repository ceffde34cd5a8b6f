"""Names that processes and files on a host are found by."""

from __future__ import annotations

import os

COMMANDS = {
    "start": "start:start_command",
    "look": "look:look_command",
    "stop": "stop:stop_command",
    "renew": "stop:renew_command",
    "withdraw": "queue_client:withdraw_command",
    "digest": "look:digest_command",
    "inventory": "look:inventory_command",
    "trial": "trial:trial_command",
    "probe": "survey:probe_command",
    "survey": "survey:survey_command",
    "builds": "builds:builds_command",
    "listen": "ports:listen_command",
    "connect": "ports:connect_command",
    "copies": "copies:main",
    "datasets": "inputs:datasets_command",
    "inputs": "inputs:inputs_command",
    "unpack": "unpack:unpack_command",
    "install": "unpack:install_command",
    # Only the agent itself and the scripts of batch schedulers run the following ones.
    "supervise": "supervisor:supervise_command",
    "queue": "queue:queue_command",
    "warm": "warm:warm_command",
    "builder": "builds:builder_command",
    "sweep": "stop:sweep_command",
    "batch": "batch:main",
    "task": "task:main",
}
"""The function of each command, as module:name. Its docstring gives the words that it takes.

The names never change, because stored batch scripts and the queues of earlier releases use them.
"""

PROGRAM = os.path.dirname(os.path.abspath(__file__))
"""The folder of this program."""
RUN_MARKER, PROCESS_MARKER, ATTEMPT = "KUIPER_RUN", "KUIPER_PROCESS", "KUIPER_ATTEMPT"
"""Variables of a process's environment: its run, its name there, and how often its agent has started it again."""
TRIAL_MARKER = "KUIPER_TRIAL"
"""Variable in the environment of a command on trial; it names the trial's supervisor."""
PROCESS_TABLE = "KUIPER_PROCESS_TABLE"
"""On macOS: the path of the submitter's module that reads the process table."""
LISTENER, QUEUED = "KUIPER_LISTENER", "KUIPER_QUEUED"
"""The number of the socket that was bound for it; set if the run was queued behind others."""
ENDPOINT = "KUIPER_ENDPOINT"
"""For endpoint.json of a process that a batch scheduler starts: its host, and start, another one after a requeue"""
RANK = "KUIPER_RANK"
"""Number of a process among those of its run, which the script of a batch scheduler sets."""
ROOM = "KUIPER_ROOM"
"""Keeps room in the environment that /proc shows, where a fork writes its run and its name."""
NOT_REACHED, PORTS_TAKEN = 4, 5
"""Exit codes of `start`: the server cannot be connected to; none of the ports is free."""
OVERDUE = 124
"""Exit code of `trial`: the command took too long."""
CANNOT_START = 127
"""Exit code that is recorded of a process that could not be started."""
FINISHED = "finished"
"""File that a process of a job with `retry` writes once its record is complete."""
STATE_FILES = "exit.json", "stop", "error.json", "proc.json", "heartbeat", "endpoint.json", "agent.lock", FINISHED
"""Files that say how far a process has come; `renew` removes them."""
PRIVATE = "secrets.json", "agent.lock", "agent.json", "stop"
"""Files that are not brought to the submitter."""
FIRST_RANK = "KUIPER_FIRST_RANK"
"""Variable with the rank of the first task of a step of a Slurm job."""
