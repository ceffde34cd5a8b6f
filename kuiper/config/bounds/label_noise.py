"""Check the key `label_noise`."""

from typing import Any

from kuiper.spec import schema
from kuiper.spec.job import Spec
from kuiper.spec.key import Key
from kuiper.spec.problems import Report

_SHARE = Key("float", low=0, high=1)
_REMEDY = (
    "write `label_noise: {clients: 0.2, rate: 0.8}`; clients is a share or a list of ids, "
    "and rate is a share, a list with one per noisy client, or {beta: [a, b]}"
)


def check(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the clients and their rates, and that the task has classes."""
    if (noise := conf["label_noise"]) is None:
        return
    if (task := conf["task"])["_targets_"] not in ("classes", "any"):
        report("label_noise", f"replaces classes, and task {task['_name_']} has {task['_targets_']}", "leave it out")
    elif fault := _fault(noise, conf["num_workers"]):
        report("label_noise", fault, _REMEDY)


def _fault(noise: dict[str, Any], nodes: int) -> str:
    if unknown := [name for name in noise if name not in ("clients", "rate")]:
        return f"has no parameter {unknown[0]!r}"
    clients, rate = noise.get("clients", 1), noise.get("rate")
    if isinstance(clients, list):
        count = len(clients)
        if not all(type(node) is int and 0 <= node < nodes for node in clients) or len(set(clients)) < count:
            return f"has clients {schema.shown(clients)}, which must be different ids from 0 to {nodes - 1}"
    elif not _fits(_SHARE, clients):
        return f"has clients {schema.shown(clients)}, which is no share from 0 to 1"
    elif not (count := round(clients * nodes)) and clients:
        return f"has clients {clients:g}, which rounds to none of the {nodes} clients"
    if isinstance(rate, list) and len(rate) != count:
        return f"has {len(rate)} rates for {count} noisy clients"
    match rate:
        case {"beta": [a, b], **others} if not others:
            is_valid = _fits(Key("float", above=0), a, b)
        case list():
            is_valid = _fits(_SHARE, *rate)
        case _:
            is_valid = _fits(_SHARE, rate)
    return "" if is_valid else f"has the invalid rate {schema.shown(rate)}"


def _fits(key: Key, *values: Any) -> bool:
    return all(isinstance(value, int | float) and not schema.check(key, value)[1] for value in values)
