"""The changes that `resume` makes to a stored run for its next attempt."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from kuiper.spec import schema
from kuiper.spec.job_conf import LENGTHS, VALUES
from kuiper.spec.overrides import option


@dataclass(frozen=True)
class Changes:
    """Differences between a run's next attempt and its last one.

    Attributes:
        conf: new values by key of job_conf.
        hosts: overrides of ps_ip and worker_ips, as they were written.
        host_files: for "servers" and "workers".
        accept_loss: continue without state that is gone, or else start from the beginning.
        is_recovery: `wait --recover` asks for the attempt, not a user.
        of_search: a search needs the run's result.
        keep_warm: a key that later attempts share if they may be forked from the same process; "" if none follow.
        reached: by run id, the step that a checkpoint must exceed to refill the attempts of `recover`.
        attempts: by run id, the attempts of `recover` that are used once this one has started.
        is_automatic: a watcher asks for the attempt, so a `stop` prevents it.
        launcher: the scheduler's new options, as in `Spec.launcher`; empty keeps the stored ones.
        resume_words: by job name, the new words of `script.resume`.
    """

    conf: Mapping[str, Any] = field(default_factory=dict)
    hosts: Sequence[str] = ()
    host_files: Mapping[str, Path] = field(default_factory=dict)
    accept_loss: bool = False
    is_recovery: bool = False
    of_search: bool = False
    keep_warm: str = ""
    reached: Mapping[str, int] = field(default_factory=dict)
    attempts: Mapping[str, int] = field(default_factory=dict)
    is_automatic: bool = False
    launcher: Mapping[str, Any] = field(default_factory=dict)
    resume_words: Mapping[str, list[str]] = field(default_factory=dict)


UNCHANGED = Changes()


def read_changes(overrides: Sequence[str]) -> Changes:
    """Parse the `-o KEY=VALUE` options of `resume`.

    Raises:
        UsageError, InvalidSpec: an option is malformed, or its key cannot change during a run.
    """
    conf = {}
    hosts = [text for text in overrides if option(text).path in (("ps_ip",), ("worker_ips",))]
    for edit in (option(text) for text in overrides if text not in hosts):
        if edit.path[-1] not in VALUES and get_close_matches(edit.path[-1], LENGTHS, cutoff=0.75):
            raise edit.invalid("is not a key", schema.nearest(edit.path[-1], LENGTHS))
        if edit.prefix not in ("", "++") or edit.path[0] != "job_conf" or edit.path[1] not in LENGTHS:
            remedy = "submit the job again with this option"
            if edit.path[:2] == ("launcher", "slurm"):
                remedy += " and --needed, which continues the run if only its time, memory or cpus differ"
            raise edit.invalid("cannot change when a run is resumed", remedy)
        conf[edit.path[1]], wrong = schema.check(replace(VALUES[edit.path[1]], null=False), edit.value)
        if wrong:
            raise edit.invalid(wrong, "give the new length of the run")
    return Changes(conf, tuple(hosts))


def changed_config(config: dict[str, Any], changes: Changes) -> dict[str, Any]:
    """Return the resolved configuration of a run's next attempt, without modifying the stored `config`.

    `resume` calls this before it changes anything, and writes a result that differs to every host.
    """
    if changes.launcher:
        config = {**config, "job": {**config["job"], "launcher": changes.launcher}}
    if words := changes.resume_words.get(config["job"]["job_name"]):
        config = {**config, "job": {**config["job"], "resume_words": words}}
    if changes.of_search and config["job"].get("pause_at"):  # A stored search may have paused it.
        config = {**config, "job": {**config["job"], "pause_at": None}}
    if not changes.conf.items() <= config["conf"].items():  # It no longer has the length of its study's other runs.
        config = {**config, "job": {**config["job"], "extended": True}}
    return {**config, "conf": {**config["conf"], **changes.conf}}
