"""The local work that a configuration plans, and the warning about unequal defaults. Imports no torch."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import combinations

from kuiper import registry
from kuiper.config import sizes
from kuiper.registry import Conf
from kuiper.results.notes import Note
from kuiper.results.settings import equalizing_line

_TOLERANCE = 1.25


def are_unequal(first: float, second: float) -> bool:
    """Return True if two amounts of work differ by more than a quarter; False if one is NaN."""
    return first > _TOLERANCE * second or second > _TOLERANCE * first


def family(conf: Conf) -> str:
    """Return the kind of a job's algorithm. A round means something else in each."""
    algorithm = conf["algorithm"]
    if registry.is_federated(conf):
        return "federated"
    if "outer_lr" in algorithm:
        return "outer steps"
    return "gossip" if algorithm.get("_own_models_") else "synchronous"


def planned_work(conf: Conf) -> tuple[str, float]:
    """Return the parameter of the algorithm that sets the work of a round, and its value."""
    key = "local_epochs" if conf["algorithm"].get("local_epochs") else "local_steps"
    return key, conf["algorithm"].get(key) or 1


def work_text(conf: Conf) -> str:
    """Return the planned work of a round, such as "20 steps" or "1 epoch"."""
    key, value = planned_work(conf)
    return f"{value:g} {key.removeprefix('local_').removesuffix('s' if value == 1 else '')}"


def is_written(config: Conf, parameter: str) -> bool:
    """Return True if a parameter of a job's algorithm is not the built-in default, or the job's label shows it."""
    algorithm, cell = config["conf"]["algorithm"], config["job"].get("cell", {})
    value, defaults = algorithm.get(parameter), registry.table("algorithm").get(algorithm["_name_"], algorithm)
    changed = [name for name in algorithm if not name.startswith("_") and algorithm[name] != defaults.get(name)]
    axes, label = {axis.rpartition(".")[2]: text for axis, text in cell.items()}, f"{cell.get('algorithm')}."
    for name in (name for name in changed if name not in axes):  # The 1 of `fednova.1` may be `overcommit`.
        label = label.replace(_in_label(algorithm[name]), ".", 1)
    return parameter in changed or axes.get(parameter, "none") != "none" or _in_label(value) in label


def _in_label(value: object) -> str:
    return f".{value:g}." if isinstance(value, float) else f".{value}."


def default_work_warning(first: Conf, second: Conf, configs: Sequence[Conf]) -> str:
    """Return a warning if two of a study's configurations leave their local work to different defaults; else ""."""
    confs = first["conf"], second["conf"]
    plans, names = list(map(planned_work, confs)), [conf["algorithm"]["_name_"] for conf in confs]
    if plans[0] == plans[1] or names[0] == names[1] or set(map(family, confs)) != {"federated"}:
        return ""
    if is_written(first, plans[0][0]) or is_written(second, plans[1][0]):
        return ""
    key, value = min(plans)  # Epochs come first, and replace the steps of any algorithm.
    fact = (
        f"The defaults of local work differ: {names[0]} trains {work_text(confs[0])} per round, {names[1]} "
        f"{work_text(confs[1])}."
    )
    line = equalizing_line(f"algorithm.{key}", f"{value:g}", configs)
    return Note("unequal defaults", fact, advice=f"For equal work, write {line}.")


def work_warnings(configs: Sequence[Conf]) -> list[str]:
    """Return that warning before a study starts, unless the known size of its dataset makes the defaults alike."""
    columns: dict[str, dict[str, Conf]] = {}
    for config in configs:
        column = repr([config["conf"][key] for key in ("dataset", "num_workers", "batch_size")])
        if family(config["conf"]) == "federated" and not is_written(config, planned_work(config["conf"])[0]):
            columns.setdefault(column, {}).setdefault(config["conf"]["algorithm"]["_name_"], config)
    for first, second in (pair for methods in columns.values() for pair in combinations(methods.values(), 2)):
        steps = _expected_steps(first["conf"]), _expected_steps(second["conf"])
        if (math.isnan(sum(steps)) or are_unequal(*steps)) and (text := default_work_warning(first, second, configs)):
            return [text]
    return []


def _expected_steps(conf: Conf) -> float:
    key, value = planned_work(conf)
    if key == "local_steps":
        return value
    batch = conf["batch_size"] * conf["grad_accumulation"]
    return value * (sizes.samples(conf["dataset"]) or math.nan) / conf["num_workers"] / batch
