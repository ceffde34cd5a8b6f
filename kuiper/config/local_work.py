"""The local work that a configuration plans. Imports no torch."""

from kuiper import registry
from kuiper.registry import Conf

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
