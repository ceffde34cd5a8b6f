"""The attackers' measured share of the messages that honest nodes accepted, as `training_perf` stores it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

AttackShares = dict[str, dict[str, Any]]
"""By the attackers' role: `nominal`, their share of its nodes; `share`, of its `accepted` messages; the attacked
`steps`; and `steps_over_f`, in which some aggregator got more than f attackers, or None without an aggregator."""


def share_lines(shares: AttackShares, unit: str) -> Iterator[str]:
    """Yield a line for each role with attackers."""
    for role, each in shares.items():
        line = f"Byzantine {role}s: {each['nominal']:.1%} of the {role}s, {each['share']:.1%} of the accepted messages"
        over_f = each["steps_over_f"]
        yield line if over_f is None else f"{line}, more than f in {over_f} of {each['steps']} {unit}s"
