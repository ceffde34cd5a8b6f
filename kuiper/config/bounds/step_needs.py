"""What an algorithm needs of the user's step. A subclass inherits the needs of the built-in class that it extends."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from kuiper import registry

ACCEPTS = "accepts_local_update"
"""The class attribute with which a subclass says that it trains in a way that suits a `local_update`."""
_TRAINING_METHODS = frozenset({"train", "work", "step"})
_FEDDYN = "kuiper.algorithms.federated.FedDyn"
_USER_KEYS = ("local_update", "server_update", "server_message")
Lineage = Iterable[tuple[str, Collection[str]]]
"""A class and its ancestors in order: the dotted path of each, and the names that it defines."""


@dataclass(frozen=True)
class Needs:
    """The needs of an algorithm's class.

    Attributes:
        parent: the name of the built-in algorithm that has them.
        own_steps: the reason why it must take each local step itself; "" if an update from the user will do.
        adds_terms: True if it adds terms to the gradients of local steps, whatever its parameters.
        is_certain: False if a subclass has replaced the method that has this need.
    """

    parent: str = ""
    own_steps: str = ""
    adds_terms: bool = False
    is_certain: bool = True


def needs_of(lineage: Lineage) -> Needs:
    """Return the needs that the group file of the nearest built-in class declares in `_refuses_`."""
    is_certain = True
    for path, names in lineage:
        if ACCEPTS in names:
            break
        if not path.startswith("kuiper."):
            is_certain = is_certain and _TRAINING_METHODS.isdisjoint(names)
            continue
        for one in registry.table("algorithm").values():
            if one["_target_"].rpartition(".")[2] == path.rpartition(".")[2]:
                own_steps = one.get("_refuses_", {}).get("local_update", "")
                return Needs(one["_name_"], own_steps, one["_target_"] == _FEDDYN, is_certain)
    return Needs()


def lineage_of(kind: Any) -> Lineage:
    """Return the lineage of an imported class."""
    return [(f"{each.__module__}.{each.__name__}", vars(each)) for each in getattr(kind, "__mro__", ())]


def unmet(needs: Needs, conf: Mapping[str, Any]) -> tuple[str, str, str] | None:
    """Return the key, message and remedy if the job has a function of the user's that does not meet the needs."""
    algorithm = conf["algorithm"]
    keys = [key for key in _USER_KEYS if conf.get(key) and (key == "local_update" or algorithm.get("_cohort_"))]
    if not (needs.own_steps and keys):
        return None
    remedy = "write the method as a `train_step`, or choose an algorithm that trains locally, "
    remedy += "such as fedavg, diloco or d_psgd"
    if not algorithm["_target_"].startswith("kuiper."):
        remedy += f"; if your subclass of {needs.parent} has no such need, give it `{ACCEPTS} = True`"
    return keys[0], f"is set, and algorithm {algorithm['_name_']} {needs.own_steps}", remedy
