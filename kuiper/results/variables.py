"""The settings of a run that hold text from the environment. Everything that is shared shows them as they were written.

`job.references` has the written text of each by its dotted key: `{"dataset.path": "${oc.env:DATA}/fold${seed}.npz"}`.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from kuiper._base.secrets import VARIABLE as VARIABLE
from kuiper._base.secrets import masked
from kuiper.results.seed_references import SEED_REFERENCES, conf_of_all_seeds

REFERENCES = "references"
COMMAND_VALUES = "command_values"
"""An entry of the `job` section: the values that `script.command` reads. The command itself is stored as written."""
_COMMAND = "script.command"
_LAST_WORD = re.compile(r"([\w-]+)[\]\s]*[,}]")
_NUMBER = re.compile(r"-?\d*\.?\d+(e[-+]?\d+)?")
_OWN_TARGETS = "kuiper.", "torch.", "torchvision."
_DERIVED = (
    "command_line",
    "resume_words",
    "variables",
    "wandb",
    "weights",
    "weights_origin",
    "first_paths",
    COMMAND_VALUES,
)
"""Entries of the `job` section that may hold the values of variables, or their digests."""

Words = tuple[str, ...]


def find_variables(conf: Mapping[str, Any], written: Any, cell: Mapping[str, str]) -> dict[str, str]:
    """Return `job.references` of a resolved job_conf.

    Args:
        written: its settings before they were resolved. They may lie deeper, as in a study or below a choice's name.
        cell: its label on each axis of its study.
    """
    if not VARIABLE.search(str(written)):
        return {}
    given = {tuple(key.split(".")): value for key, value in _nodes(written) if not isinstance(value, dict | list)}
    templates, nodes = _templates(given), dict(_nodes(conf))
    declared = dict(_nodes(written)) | nodes  # A resolved choice has lost its `_choices_`.
    found: dict[str, str] = {}
    by_value: dict[str, str] = {}
    for key, value in [*nodes.items()] * 2:  # The second pass finds the copies of values.
        is_nested = isinstance(value, dict | list)
        places = _places(tuple(key.split(".")), given, is_nested)
        texts = [templates[place] for place in places if place in templates]
        texts.sort(key=lambda each: not each.endswith(cell.get(key, "")))
        text = next(iter(texts), "" if is_nested else by_value.get(repr(value)))
        if any(given[place] == value for place in places):  # It is a literal, or has stayed a reference.
            found |= {key: value} if key == _COMMAND and value in texts else {}
        elif text and not (_keeps_value(key, declared, cell) or any(key.startswith(f"{each}.") for each in found)):
            found[key] = by_value[repr(value)] = text
    return found


def _nodes(value: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the dotted key and the value of every nested setting, the outer ones first."""
    for name, each in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ():
        yield f"{prefix}{name}", each
        yield from _nodes(each, f"{prefix}{name}.")


def _templates(given: Mapping[Words, Any]) -> dict[Words, str]:
    """Return the written texts that read a variable, or refer to a setting that does."""
    texts = {place: text for place, text in given.items() if isinstance(text, str) and "${" in text}
    found = {place: text for place, text in texts.items() if VARIABLE.search(text)}
    while True:
        names = {word for place in found for word in place}
        derived = {place: text for place, text in texts.items() if names.intersection(_LAST_WORD.findall(text))}
        if derived.keys() <= found.keys():
            return found
        found |= derived


def _places(path: Words, given: Collection[Words], is_nested: bool) -> list[Words]:
    """Return the places at which a resolved setting may have been written, the likeliest first."""
    if path in given or "_files_" in path:
        return [path] * (path in given)
    name = next((word for word in reversed(path) if not word.isdecimal()), "")
    places = [place for place in given if path[0] in place and name in place]
    same_end = [place for place in places if place[-1] == path[-1]]
    return same_end if is_nested else same_end + places


def _keeps_value(key: str, nodes: Mapping[str, Any], axes: Collection[str]) -> bool:
    """Return True for a boolean, a choice, and a number in kuiper's own keys or on an axis."""
    value, (parent, _, name), group = nodes[key], key.rpartition("."), key.partition(".")[0]
    if re.search(r"\._(?!args_|files_)\w+_(\.|$)", key) or key in ("script", "script.flags"):
        return True
    is_choice = f"{key}._name_" in nodes or f"{key}.0._name_" in nodes
    if is_choice or value is None or str(value).lower() in ("true", "false"):
        return True
    owners = (f"{key[: dot.start()]}._target_" for dot in re.finditer(r"\.", key))
    targets = [str(nodes[each]) for each in owners if each in nodes]
    if not targets and group not in ("script", "init_from"):  # Composition has checked it against its declaration.
        return True
    if _NUMBER.fullmatch(str(value)) and any(f"{key}.".startswith(f"{axis}.") for axis in axes):
        return True
    is_own = bool(targets) and (targets[-1].startswith(_OWN_TARGETS) or parent in ("algorithm", "optimizer"))
    items = value if isinstance(value, list) else [value]
    choices = nodes.get(f"{parent}._choices_.{name}", ())
    return is_own and all(isinstance(item, int | float) or item in choices for item in items)


def replaced_at(value: Any, settings: Mapping[str, Any], prefix: str = "") -> Any:
    """Return nested values with others at some dotted keys."""
    if prefix[:-1] in settings:
        return settings[prefix[:-1]]
    if isinstance(value, dict):
        return {name: replaced_at(each, settings, f"{prefix}{name}.") for name, each in value.items()}
    if isinstance(value, list):
        return [replaced_at(each, settings, f"{prefix}{index}.") for index, each in enumerate(value)]
    return value


def values_of(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the value of each setting in `job.references`."""
    references = config["job"].get(REFERENCES)
    return {key: value for key, value in _nodes(config["conf"]) if key in references} if references else {}


def shared_config(config: Mapping[str, Any], ordinals: Mapping[str, str] | None = None) -> dict[str, Any]:
    """Return a configuration whose job_conf has no secret and no text from the environment."""
    job, conf = dict(config["job"]), config["conf"]
    if references := job.get(REFERENCES):
        conf = replaced_at(conf, {key: text + (ordinals or {}).get(key, "") for key, text in references.items()})
        job[SEED_REFERENCES] = {
            key: ends for key, ends in job.get(SEED_REFERENCES, {}).items() if key not in references
        }
    return dict(masked({**config, "job": job, "conf": conf}))


def ordinals_of(configs: Sequence[Mapping[str, Any]]) -> list[dict[str, str]]:
    """Return for each run a suffix such as ` #2` by key, where the runs had different values for one reference."""
    found: list[dict[str, str]] = [{} for _ in configs]
    users: defaultdict[tuple[str, str], dict[str, list[int]]] = defaultdict(dict)
    for index, config in sorted(enumerate(configs), key=lambda each: str(each[1]["job"].get("run_id"))):
        job = config["job"]
        if REFERENCES not in job:
            continue
        for key, value in values_of({"job": job, "conf": conf_of_all_seeds(config)}).items():
            value = job.get(COMMAND_VALUES, value) if key == _COMMAND else value
            users[key, job[REFERENCES][key]].setdefault(repr(value), []).append(index)
    for (key, _), by_value in users.items():
        for ordinal, indices in enumerate(by_value.values(), 1) if len(by_value) > 1 else ():
            for index in indices:
                found[index][key] = f" #{ordinal}"
    return found


def for_trackers(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return `shared_config` without the entries of the `job` section that were made from the values."""
    config = shared_config(config)
    job = {key: value for key, value in config["job"].items() if key not in _DERIVED}
    if parent := job.get("parent"):
        job["parent"] = {key: value for key, value in parent.items() if key != "configuration"}
    return config | {"job": job}


def without_values(text: str, config: Mapping[str, Any]) -> str:
    """Return a message with references in place of the values that it quotes."""
    job = config["job"]
    texts = {str(value): job[REFERENCES][key] for key, value in values_of(config).items()}
    texts |= dict(job.get(COMMAND_VALUES, ()))
    quoted = "|".join(map(re.escape, sorted(filter(None, texts), key=len, reverse=True)))
    return re.sub(rf"(?<!\w)({quoted})(?!\w)", lambda found: texts[found[0]], text) if quoted else text
