"""The kinds of job. The manager learns what it needs to know about a job from `kind_of(config)`."""

from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.kinds.base import JobKind
from kuiper.kinds.script import ScriptJob
from kuiper.kinds.training import TrainingJob


def kind_of(config: Mapping[str, Any]) -> JobKind:
    """Return the job that a resolved configuration describes."""
    return ScriptJob(config) if registry.is_script(config["conf"]) else TrainingJob(config)
