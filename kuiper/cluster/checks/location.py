"""The line of a spec that a value of the resolved configuration comes from."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def location_of(spec: Spec, config: Mapping[str, Any], key: str) -> str:
    """Return the line of "seed", "model" or "model.name" in the spec."""
    group, _, parameter = key.partition(".")
    conf = config["conf"][group]
    name = conf.get("_name_", "") if isinstance(conf, Mapping) else ""
    paths = [("job_conf", key), ("job_conf", group, name, parameter), ("job_conf", group, parameter)]
    known = [path for path in paths if path in spec.document.locations]
    return spec.location(*known[0]) if known else spec.location("job_conf", group)
