"""Short names for runs: what differs between their configurations, and nothing else."""

import hashlib
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from kuiper._base.score.names import read_target
from kuiper.compat.keys import comparable
from kuiper.config.bounds.attack_share import default_selector
from kuiper.identity.configuration import effective
from kuiper.registry import is_script
from kuiper.results.display_names import ABSENT, dotted_keys, same_value
from kuiper.results.seed_references import conf_of_all_seeds

OLDER_TASKS = {None: "classification", "cv": "classification"}
ENGINE = "engine"
COMMAND, OWN_TRAINING = "script.command", "kuiper"
"""The key that tells scripts from kuiper's own training, and its value for the latter."""
FUNCTIONS = ("train_step", "local_update", "server_update", "server_message", "server_select", "peer_update")
"""These keys are named only if they are set."""
_SETS_ENGINE = ("model", "loss", "train_step", "local_update", "grad_accumulation")  # these decide `engine: auto`
NEUTRAL = {"availability": "always", "selector": "random", "server_optimizer": "average"}
"""Choices that, like `none`, do not tell a run from one whose algorithm lacks the group."""
_PARTS = 3  # that a label shows before it leaves out what is not needed to tell runs apart


class _Setting(NamedTuple):
    text: str
    is_choice: bool  # says enough without its key: multi_krum, but seed=1


def labels(configs: Sequence[dict[str, Any]]) -> list[str]:
    """One label per resolved configuration (`{"job": ..., "conf": ...}`).

    A group that differs gives its choice (`multi_krum`), a value that differs `key=value`, groups
    first. Equal configurations fall back to the job's name, then to the run's id.
    """
    settings = [_flatten(config) for config in configs]
    keys = _differing(configs)
    if keys:
        if is_mixed(configs):
            settings = [{COMMAND: _Setting(OWN_TRAINING, True)} | each for each in settings]
        shown = _distinguishing(settings, keys)
        return [_join(each, shown) for each in settings]
    jobs = [config["job"] for config in configs]
    names = [str(job["job_name"]) for job in jobs]
    if len(names) > 1 and len(set(names)) == 1:
        return [f"{job['job_name']} {job['run_id']}" for job in jobs]
    return names


def is_mixed(configs: Sequence[Mapping[str, Any]]) -> bool:
    """Return True if some of the configurations are scripts, and others are kuiper's own training."""
    return len({is_script(config["conf"]) for config in configs if config["conf"]}) > 1


def without_others_axes(cell: Mapping[str, str], config: Mapping[str, Any]) -> dict[str, str]:
    """Blank the axes that only the other kind of job has."""
    if is_script(config["conf"]):
        own = {key for key in cell if key.partition(".")[0] in config["conf"]}
        return {key: value if key in own else ABSENT for key, value in cell.items()}
    blank = {key: ABSENT for key in cell if key.startswith("script.") and not config["conf"].get("script")}
    return {**cell, **blank, COMMAND: OWN_TRAINING}


def is_other_data(key: str) -> bool:
    """Return True if runs that differ in this key are scored on other samples or another task."""
    return key in ("task", "dataset") or (
        key.startswith("dataset.") and key not in ("dataset.root", "dataset.download")
    )


def differing_keys(configs: Sequence[dict[str, Any]]) -> set[str]:
    """Keys of `conf` (`aggregator`, `seed`, `aggregator.m`, ...), `mode` and `task` that are not equal in all.

    Where a choice differs, its parameters are not listed.
    """
    found = set(_differing(configs))
    return {key for key in found if "." not in key or key.partition(".")[0] not in found}


def show(value: Any) -> str:
    """A value as a person would write it: floats short, None as none."""
    if value is None:
        return "none"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list) and value:
        return "+".join(show(one) for one in value)
    if isinstance(value, dict) and "_name_" in value:
        return str(value["_name_"])
    return f"{value:g}" if isinstance(value, float) else str(value)


def label_on(axis: Collection[str], value: object) -> str:
    """Return a value as the labels of an axis spell it: 1.0 may be "1" there, and 0.001 "1e-3"."""
    for text in (str(value), show(value)):
        if text in axis:
            return text
    return next((label for label in axis if same_value(label, str(value))), str(value))


def settings_of(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the job_conf of a run, with `metrics` as a group whose parameters are `f1`, `f1.average` and so on.

    The settings of a script have dotted keys, such as `script.flags.lr`, because each is independent of the others.
    """
    conf = effective(conf_of_all_seeds(config))
    if is_script(conf):
        script = dotted_keys(conf.pop("script"), "script.")
        conf = {COMMAND: script[COMMAND]} | {key: value for key, value in script.items() if value is not None} | conf
    if (metrics := conf.get("metrics")) and "_name_" not in metrics:  # else it is a group of the user's
        conf["metrics"] = {"_name_": "+".join(metrics)} | {
            name if key == "_target_" else f"{name}.{key}": value
            for name, entry in metrics.items()
            for key, value in entry.items()
        }
    if isinstance(primary := conf.get("primary_metric"), Mapping) and "_name_" not in primary:
        conf["primary_metric"] = " ".join(*primary.items())
    if (targets := conf.get("stop_at")) and "_name_" not in targets:
        conf["stop_at"] = " or ".join(f"{name} {_target_text(value)}" for name, value in targets.items())
    if (costs := conf.get("compression_cost")) and "_name_" not in costs:
        conf["compression_cost"] = "calibrated"
    if noise := conf.get("label_noise"):
        conf["label_noise"] = {"_name_": "noisy labels", **noise}
    if isinstance(graph := conf.get("topology"), dict) and graph.get("path") and graph.get("edges"):
        conf["topology"] = graph | {"edges": hashlib.sha256(str(graph["edges"]).encode()).hexdigest()[:8]}
    return conf


def setting_of(config: Mapping[str, Any], key: str) -> Any:
    """Return the value of a dotted key in a run, or None."""
    group, _, parameter = key.partition(".")
    if is_script(config["conf"]):
        return settings_of(config).get(key)
    value = settings_of(config).get(group, config["job"].get(group))
    return value.get(parameter) if parameter and isinstance(value, Mapping) else value


def settings(config: Mapping[str, Any]) -> dict[str, Any]:
    """A resolved configuration with dotted keys; a group's choice under the group's name, no metadata."""
    conf, job = {}, {f"job.{key}": value for key, value in config["job"].items() if key != "first_paths"}
    if is_script(config["conf"]):
        job.pop("job.mode", None)  # It only tells one process from several.
    else:
        job.pop("job.work", None)  # Earlier releases lack it, and job_conf has the paths that matter.
    for key, value in (dotted_keys if is_script(config["conf"]) else comparable)(config["conf"]).items():
        if isinstance(value, Mapping):
            if choice := value.get("_name_", value.get("_target_")):  # `metrics` and `stop_at` have none
                conf[key] = choice
            conf |= {f"{key}.{name}": each for name, each in value.items() if not name.startswith("_")}
        else:
            conf[key] = value
    processes = {f"processes.{one['name']}": f"{one['host']} {one['device']}" for one in config["processes"]}
    return {**conf, **job, **processes}


def _target_text(entry: Any) -> str:
    value, falls = read_target(entry)
    return f"{value:g}" if falls is None else f"at {'most' if falls else 'least'} {value:g}"


def _flatten(config: dict[str, Any]) -> dict[str, _Setting]:
    """Groups first (`aggregator`), then the mode, then values (`seed`) and parameters (`aggregator.m`)."""
    if is_script(config["conf"]):
        return {key: _Setting(show(value), key == COMMAND) for key, value in settings_of(config).items()}
    choices: dict[str, _Setting] = {}
    values = {"mode": _Setting(show(config["job"].get("mode")), True)}
    if "task" not in config["conf"]:  # of runs that older versions made
        word = config["job"].get("task")
        choices["task"] = _Setting(OLDER_TASKS.get(word, show(word)), True)
    for key, value in settings_of(config).items():
        if not isinstance(value, dict):
            values[key] = _Setting(show(value), False)
            continue
        name = show(value.get("_name_"))
        choices[key] = _Setting(f"no {key}" if name == "none" else name, True)
        for parameter, content in value.items():
            if not parameter.startswith("_"):
                values[f"{key}.{parameter}"] = _Setting(show(content), False)
    return {**choices, **values}


def _differing(configs: Sequence[dict[str, Any]]) -> list[str]:
    """Return the keys that differ among the training runs or among the scripts, and those that tell the two apart."""
    configs = [config for config in configs if config["conf"]]  # An unknown setting is no difference.
    scripts = [_flatten(config) for config in configs if is_script(config["conf"])]
    trainings = [_flatten(config) for config in configs if not is_script(config["conf"])]
    keys = _differing_in_training(trainings)
    if "selector" in keys and all(_has_default_selector(config["conf"]) for config in configs):
        keys.remove("selector")  # It follows from the attackers.
    flags_first = sorted(dict.fromkeys(key for each in scripts for key in each), key=lambda key: "." not in key)
    keys += [key for key in flags_first if _varies(key, scripts)]
    if scripts and trainings:
        keys = [COMMAND, *keys, *["seed"] * _varies("seed", [*scripts, *trainings])]
    return list(dict.fromkeys(keys))


def _has_default_selector(conf: Mapping[str, Any]) -> bool:
    return "selector" not in conf or conf["selector"]["_name_"] == default_selector(conf)


def _varies(key: str, settings: Sequence[dict[str, _Setting]]) -> bool:
    return any(each.get(key) != settings[0].get(key) for each in settings)


def _differing_in_training(settings: Sequence[dict[str, _Setting]]) -> list[str]:
    """Keys whose values differ. Where a choice differs, a parameter counts only between equal choices.

    Likewise, the engine counts only between runs that agree in the keys that choose it.
    """
    found: list[str] = []
    for key in dict.fromkeys(key for each in settings for key in each):
        group = key.partition(".")[0]
        values: dict[Any, set[Any]] = {}
        for each in settings:
            if key != group and group not in each and group not in found:
                continue
            if key == "f" and "topology" in each and "aggregator" not in each:  # It has no effect there.
                continue
            is_off = each.get(key) in (_Setting(f"no {key}", True), _Setting(NEUTRAL.get(key, ""), True))
            value = None if is_off else each.get(key)
            values.setdefault(each.get(group) if group in found else None, set()).add(value)
        if any(len(some) > 1 for some in values.values()):
            found.append(key)
    causes = [tuple(each.get(key) for key in _SETS_ENGINE) for each in settings]
    engines = {(cause, each.get(ENGINE)) for cause, each in zip(causes, settings, strict=True)}
    return [key for key in found if key != ENGINE or len(engines) > len(set(causes))]


def _distinguishing(settings: Sequence[dict[str, _Setting]], keys: list[str]) -> list[str]:
    """The first `_PARTS` keys, or as many as make every label unique; and all that tell the data."""
    for count in range(_PARTS, len(keys)):
        shown = keys[:count] + [key for key in keys[count:] if is_other_data(key)]
        if len({_join(each, shown) for each in settings}) == len(settings):
            return shown
    return keys


def _join(settings: dict[str, _Setting], keys: Sequence[str]) -> str:
    last_words = [key.rpartition(".")[2] for key in keys]
    parts = []
    for key, word in zip(keys, last_words, strict=True):
        if key in settings and not (key in FUNCTIONS and settings[key].text == "none"):
            text, is_choice = settings[key]
            parts.append(text if is_choice else f"{word if last_words.count(word) == 1 else key}={text}")
    return ", ".join(parts) or next((settings[key].text for key in ("algorithm", COMMAND) if key in settings), "")
