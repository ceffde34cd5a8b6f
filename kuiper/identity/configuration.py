"""The identity of a run: the definition of "the same configuration" for the reuse of runs, plots, tables and reports.

Every spec key is part of it unless its declaration says `identity=False`.
"""

import json
from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.compat.keys import ALWAYS_STORED, OUTSIDE_SETTINGS, comparable, fixed_pool, own_groups
from kuiper.results.conditions import SPLIT
from kuiper.results.corrections.rules import KEEPS_FROZEN, RULES
from kuiper.results.corrections.work_rule import WORK_RULE
from kuiper.results.seed_references import SEED_REFERENCES, conf_of_all_seeds
from kuiper.spec.schema import SETTINGS, VALUES

_LABELS = ("run_id", "spec_folder", "series", "cell", "wandb", "pause_at", "extended", "recover", "default_checkpoints")
"""Entries of the `job` section that only name, locate, display, pause or recover a run."""
_REMARKS = (
    "weights_origin",
    "default_partition",
    "lacks_buffers",
    "lacks_batch_size",
    SEED_REFERENCES,
    "work",
    "runs_alone",
    "fixed_ports",
    "needs_validation",
    "resume_words",
    "references",
    "command_values",
)
"""Entries that say where its settings and files came from."""


def effective(conf: Mapping[str, Any]) -> dict[str, Any]:
    """Return a resolved job_conf for comparisons, without the keys that are not part of the identity."""
    ignored = _ignored_values(conf)
    return {
        key: value
        for key, value in _computed(conf if registry.is_script(conf) else comparable(conf)).items()
        if key not in ignored
    }


def _computed(conf: Mapping[str, Any]) -> dict[str, Any]:
    """Leave out how a script continues, and how its lines are read unless its scores can end the run."""
    if not registry.is_script(conf):
        return dict(conf)
    ignored = {
        "resume",
        "rounds",
        *(() if conf.get("stop_at") or conf.get("patience") else ("scores", "primary_metric")),
    }
    script = {key: value for key, value in conf["script"].items() if key not in ignored}
    return {key: value for key, value in conf.items() if key not in ignored} | {"script": script}


def hashed_sections(config: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the `job` and `conf` sections of a resolved configuration, reduced to what `spec_hash` covers."""
    ignored = {
        *_LABELS,
        *_REMARKS,
        KEEPS_FROZEN,
        "not_given",
        RULES,
        "settings",
        *(name for name in OUTSIDE_SETTINGS & SETTINGS.keys() if not SETTINGS[name].identity),
    }
    job = {key: value for key, value in config["job"].items() if key not in ignored}
    if parent := job.get("parent"):
        job["parent"] = [parent["run_id"], parent["step"]]
    if settings := new_settings(config):
        job["settings"] = settings
    ignored = _ignored_values(config["conf"]) - ALWAYS_STORED  # The hashes of stored runs cover all of these.
    conf = {key: value for key, value in _computed(config["conf"]).items() if key not in ignored}
    return job, conf | {"pool": fixed_pool(conf)} if "pool" in conf else conf


def new_settings(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the entries of `job.settings` that are part of the identity. An unknown key counts."""
    settings = config.get("job", {}).get("settings", {})
    return {name: value for name, value in settings.items() if name not in SETTINGS or SETTINGS[name].identity}


def _ignored_values(conf: Mapping[str, Any]) -> set[str]:
    return {name for name, key in VALUES.items() if not key.identity}.difference(own_groups(conf))


def placement(config: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the host, device and nodes of each real process. The result of a simulation does not depend on them."""
    processes = config.get("processes", ()) if config["job"].get("mode") == "cluster" else ()
    processes = processes and config["job"].get("first_placement", processes)  # a moved run stays the same experiment
    return [{key: process.get(key) for key in ("host", "device", "nodes")} for process in processes]


def forked_at(config: Mapping[str, Any]) -> int:
    """Return the last step that a fork's record has from its parent; -1 for any other run."""
    return int((config["job"].get("parent") or {}).get("step", -1))


def configuration_key(config: Mapping[str, Any], resolved: bool = False) -> str:
    """Return a text that is equal for two resolved configurations exactly if they describe the same experiment.

    It covers job_conf except for the seed, `job.settings`, the mode, the contents of `init_from`, the placement of
    real processes, `job.work_rule`, and of a fork the configuration and step of its parent. Names,
    folders, launchers, trackers' projects and the digest of the code are not part of it.

    Args:
        resolved: compare settings that refer to `${seed}` by their values, and not as they were written.
    """
    job, conf = config["job"], effective(config["conf"] if resolved else conf_of_all_seeds(config))
    weights = None if "${seed}" in str(conf.get("init_from")) else job.get("weights")
    conf.pop("seed", None)
    conf.setdefault("task", job.get("task"))  # release 0.1.0 has it there
    parts = [conf, job.get("mode"), (weights or {}).get("digest"), placement(config), new_settings(config)]
    parts += [[parent["configuration"], parent["step"]]] if (parent := job.get("parent")) else []
    parts += [job[WORK_RULE]] if WORK_RULE in job else []
    parts += [job[SPLIT]["settings"]] if SPLIT in job else []
    return json.dumps(json.loads(json.dumps(parts, default=str), parse_int=float), sort_keys=True)  # 1 equals 1.0


def differing(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    """Return the spec keys that differ between two resolved configurations, apart from their hosts."""
    before, after = effective(old.get("conf", {})) | new_settings(old), effective(new["conf"]) | new_settings(new)
    keys = []
    for key in dict.fromkeys([*before, *after]):
        one, other = before.get(key), after.get(key)
        if one == other:
            continue
        inner = [name for name in {**one, **other} if one.get(name) != other.get(name)] if (
            isinstance(one, dict) and isinstance(other, dict) and one.get("_name_") == other.get("_name_")
        ) else []  # fmt: skip
        keys += [f"{key}.{name}" for name in inner] or [key]
    weights = [(config.get("job", {}).get("weights") or {}).get("digest") for config in (old, new)]
    return keys or ([] if weights[0] == weights[1] else ["the file of init_from"])
