"""Warnings about hidden differences between the jobs of a study, before it starts."""

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kuiper.cluster.prepare.trial_build import SOON, build_once
from kuiper.config import inferred
from kuiper.config.bounds.peer_rounds import sets_parameter
from kuiper.errors import SpecError
from kuiper.results.notes import HIDDEN_DIFFERENCE, Note
from kuiper.results.settings import hidden_differences

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

_WEIGHTING = "algorithm.weighting"
_MAX_BUILDS = 3


def difference_warnings(jobs: Sequence[tuple[Spec, dict[str, Any]]]) -> list[Note]:
    """Return a warning for hidden differences, and a `weighting` without effect.

    If the spec cannot show whether a difference matters, the partition is built in another process.
    """
    compared = [(config, dict(inferred.settings(config))) for _, config in jobs]
    built: dict[str, bool | None] = {}
    for difference in hidden_differences(compared):
        for index in () if difference.is_inherent else difference.jobs:
            settings = compared[index][1]
            if (setting := settings[difference.key]).matters is None:
                settings[setting.key] = replace(setting, matters=_has_unequal_clients(*jobs[index], built))
    warnings = {each.key: each.text for each in hidden_differences(compared) if not each.is_inherent}
    for (spec, config), (_, settings) in zip(jobs, compared, strict=True):
        used = settings.get(_WEIGHTING)
        is_ignored = used and used.cause and not used.is_inherent and used.matters is not False
        if used and is_ignored and sets_parameter(spec.job_conf, config["conf"]["algorithm"]["_name_"], "weighting"):
            warnings.setdefault(
                _WEIGHTING,
                f"{_WEIGHTING} is samples, which has no effect: {used.reason}; "
                f"use an aggregator `(updates, f, samples)`, or write `{_WEIGHTING}: uniform`",
            )
    return [Note(HIDDEN_DIFFERENCE, f"warning: {text}", about=key) for key, text in warnings.items()]


def _has_unequal_clients(spec: Spec, config: dict[str, Any], built: dict[str, bool | None]) -> bool | None:
    """Find out by a build whether clients differ in size; None if that fails here. `built` caches the answers."""
    inputs = json.dumps([config["conf"][key] for key in ("dataset", "client_dataset", "partition")], default=str)
    if inputs not in built and len(built) < _MAX_BUILDS:
        try:
            built[inputs] = build_once(spec, config, SOON, ["shards"]).get("has_unequal_clients")
        except SpecError:  # The data or the packages may exist only on the hosts.
            built[inputs] = None
    return built.get(inputs)
