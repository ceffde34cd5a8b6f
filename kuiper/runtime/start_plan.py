"""The plan for the start of a process, from its configuration and its agent."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from kuiper import registry
from kuiper.agent.protocol import RESTARTS_USED
from kuiper.algorithms.inheritance import Inheritance
from kuiper.compat.keys import with_defaults


@dataclass(frozen=True)
class StartPlan:
    """The start of one attempt of one process.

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

    resumes: bool
    restarts_used: int
    recovers: bool
    rolls_back: bool
    parent: Inheritance | None
    origin: Inheritance | None
    is_timed: bool = False
    restarted: bool = False


def plan_start(config: Mapping[str, Any], resume: bool, attempt: int) -> StartPlan:
    """Decide how a process starts.

    Args:
        resume: the user has resumed the run.
        attempt: how often the agent has restarted this process.
    """
    about, recovers = config["job"], registry.recovers(config)
    parent = Inheritance(about["parent"], is_fork=True) if about.get("parent") else None
    origin = Inheritance(about["replay"], is_fork=False) if about.get("replay") else parent
    resumes = resume or recovers or bool(origin and not attempt)
    is_timed = bool(about.get("recover") or about.get("default_checkpoints"))
    used = int(os.environ.get(RESTARTS_USED, attempt))
    rolls_back = recovers and len(config["processes"]) > 1
    rolls_back &= (is_timed and not registry.tolerated(config)) or registry.rolls_back(with_defaults(config["conf"]))
    return StartPlan(resumes, used, recovers, rolls_back, parent, origin, is_timed, restarted=attempt > 0)
