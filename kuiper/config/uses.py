"""`_uses_` of an algorithm's yaml against what there is, and what a spec sets; see `kuiper.config.metadata`."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kuiper import registry
from kuiper.spec import schema


def optional(groups: Iterable[str]) -> list[str]:
    """The groups, and the values, that not every job has."""
    return sorted({*groups, *registry.IN_JOB} - {*schema.EVERY_JOB, "servers"})


def unknown(algorithm: Mapping[str, Any], known: Sequence[str]) -> Iterator[tuple[str, str, str]]:
    """Yield a problem (key, message, remedy) for each name in `_uses_` that is not in `known`."""
    for name in algorithm["_uses_"]:
        if name not in (*known, "servers"):
            yield "_uses_", f"names {name!r}, which is no group that not every job has", schema.nearest(name, known)


def unused(name: str, algorithm: Mapping[str, Any], said: Mapping[str, Any]) -> Iterator[tuple[str, str, str, str]]:
    """Yield a problem (key, message, remedy, override) for each setting that the algorithm does not use.

    Args:
        said: the spec's setting of each optional group and value; None, [] or "" where it has none.
    """
    uses = algorithm["_uses_"]
    for key, value in said.items():
        if registry.uses(algorithm, key) or value in (None, [], ""):
            continue
        others = [one["_name_"] for one in registry.table("algorithm").values() if registry.uses(one, key)]
        instead = f", or choose an algorithm that uses it: {', '.join(others)}" if others else ""
        reason = algorithm.get("_refuses_", {}).get(key)
        yield (
            key,
            f"is {value}, and algorithm {name} does not use it; "
            + (reason or "it uses " + (", ".join(uses) or f"none of {', '.join(said)}")),
            f"leave it out (on the command line -o {key}=null){instead}",
            f"{key}=null",
        )
