"""The attackers' measured share of the messages that honest nodes accepted, as `training_perf` stores it."""

import pickle
from pathlib import Path
from typing import Any

from kuiper.files import plain_pickle

AttackShares = dict[str, dict[str, Any]]
"""By the attackers' role: `nominal`, their share of its nodes; `share`, of its `accepted` messages; the attacked
`steps`; and `steps_over_f`, in which some aggregator got more than f attackers, or None without an aggregator."""


def share_lines(training_perf: Path, unit: str) -> list[str]:
    """Return a line for each role with attackers, if the file is readable."""
    try:
        shares: AttackShares = plain_pickle.loads(training_perf.read_bytes()).get("attack_shares", {})
    except OSError, pickle.UnpicklingError:
        return []
    return [
        f"Byzantine {role}s: {each['nominal']:.1%} of the {role}s, {each['share']:.1%} of the accepted messages"
        + (
            ""
            if each["steps_over_f"] is None
            else f", more than f in {each['steps_over_f']} of {each['steps']} {unit}s"
        )
        for role, each in shares.items()
    ]
