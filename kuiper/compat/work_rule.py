"""The rule by which the virtual clock of a run charges its `local_update`.

Before 0.8.0 it charged one pass per call. Runs that measure their work have `job.work_rule` in config.yaml, as part of
their identity. A run without it keeps the earlier rule when it is replayed, resumed or forked.

Release 0.8.0 still charged one pass for training on `local_data`, and for an idle call. The correction changes few
runs, so it is not part of the identity. See `has_earlier_rules` for the runs that lack it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kuiper.compat.data_rules import has_earlier_rules
from kuiper.compat.keys import own_groups

WORK_RULE = "work_rule"
ONE_PASS = "one_pass"
"""The entry of `job.parent` that marks a parent with the earlier rule."""


def work_rule(conf: Mapping[str, Any], parent: Mapping[str, Any]) -> dict[str, str]:
    """Return the entry for the `job` section of a new run; {} if it does not measure work."""
    return {WORK_RULE: "measured"} if _depends_on_rule(conf) and ONE_PASS not in parent else {}


def charges_one_pass(config: Mapping[str, Any]) -> bool:
    """Return True if a run has the earlier rule, and today's could give it other times."""
    return _depends_on_rule(config["conf"]) and WORK_RULE not in config["job"]


def charges_reads(config: Mapping[str, Any]) -> bool:
    """Return True if a run is charged the samples of `local_data`, and nothing for an idle call."""
    return WORK_RULE in config["job"] and not has_earlier_rules(config)


def has_outdated_work(config: Mapping[str, Any], caveats: Mapping[str, str]) -> bool:
    """Return True if a run has the rule of 0.8.0, and has estimated work that today's virtual clock may count."""
    return "work estimated" in caveats and not charges_reads(config)  # the label as that release wrote it


def _depends_on_rule(conf: Mapping[str, Any]) -> bool:
    return bool(conf.get("local_update")) and conf.get("clock") == "virtual" and "local_update" not in own_groups(conf)
