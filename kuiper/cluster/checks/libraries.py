"""Check that the optional libraries which a job's choices need are installed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from kuiper.spec.schema import Problem

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def missing_libraries(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a problem for each choice whose `_requires_` names a library that this interpreter lacks.

    A process that runs in another environment reports a missing library itself, when it starts.
    """
    from kuiper.config.compose import runs_here  # only commands that compose pay for its import

    for group, choice in config["conf"].items() if runs_here(spec, config["job"]["mode"] == "simulate") else ():
        required = choice.get("_requires_", {}) if isinstance(choice, Mapping) else {}
        if missing := [name for name in required if find_spec(name) is None]:
            extras = ",".join(dict.fromkeys(required[name] for name in missing))
            yield Problem(
                spec.location("job_conf", group),
                f"job_conf.{group}",
                f"is {choice['_name_']}, which needs libraries that are not installed here: {', '.join(missing)}",
                f"run `pip install -e '.[{extras}]'` in the clone, or `pip install {' '.join(missing)}`, on every host",
            )
