"""The plan for the start of a process, from its configuration and its agent."""

import os
from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.agent.protocol import RESTARTS_USED
from kuiper.algorithms.inheritance import Inheritance
from kuiper.compat.keys import with_defaults


class StartPlan:
    """The start of one attempt of one process.

    Args:
        resume: the user has resumed the run.
        attempt: how often the agent has restarted this process.

    Attributes:
        resumes: True if it begins by looking for a checkpoint. A job that recovers does so even in the first attempt,
            since other processes may be at their second.
        restarts_used: the attempts that count against `on_failure.retry`.
        recovers: True if the job rolls back when rank 0 is lost.
        rolls_back: True if it does so when any process is lost.
        parent: the run of which this one is a fork.
        origin: the run that gives the state while this one has no checkpoint: its parent, or the one that it replays.
        is_timed: True if the steps of checkpoints are chosen while the job runs.
        restarted: True if the agent has started this process again.
    """

    def __init__(self, config: Mapping[str, Any], resume: bool, attempt: int) -> None:
        about = config["job"]
        self.recovers = registry.recovers(config)
        self.parent = Inheritance(about["parent"], is_fork=True) if about.get("parent") else None
        self.origin = Inheritance(about["replay"], is_fork=False) if about.get("replay") else self.parent
        self.resumes = resume or self.recovers or bool(self.origin and not attempt)
        self.is_timed = bool(about.get("recover") or about.get("default_checkpoints"))
        self.restarts_used = int(os.environ.get(RESTARTS_USED, attempt))
        self.restarted = attempt > 0
        needs_all = self.is_timed and not registry.tolerated(config)
        self.rolls_back = self.recovers and len(config["processes"]) > 1
        self.rolls_back &= needs_all or registry.rolls_back(with_defaults(config["conf"]))
