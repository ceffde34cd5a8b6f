"""Totals of the attackers' messages over a run, and the caveats that follow from them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from itertools import chain
from typing import Any

from kuiper._base.roles import ATTACK_COUNTS, MISSED_UPLOADS
from kuiper.files.caveats import MISSED, PARTLY_MISSED, Caveats


class AttackTotals:
    """Adds up the `ATTACK_COUNTS` of the steps.

    Attributes:
        attacks: names of the attacks that should alter messages, by the role of the attackers.
        totals: by the name of the count.
    """

    def __init__(self) -> None:
        self.attacks: dict[str, str] = {}
        self.totals: Counter[str] = Counter()

    def add(self, values: Mapping[str, Any]) -> None:
        """Add the values of a step."""
        names = (*chain(*ATTACK_COUNTS.values()), MISSED_UPLOADS)
        self.totals.update({name: values[name] for name in names if name in values})

    def caveats(self, ended: bool) -> Caveats:
        """Return the misses so far. An attack without any message is a miss only once the run has `ended`."""
        found: dict[str, list[str]] = {MISSED: [], PARTLY_MISSED: []}
        for role, attack in self.attacks.items():
            messages, altered = (self.totals[name] for name in ATTACK_COUNTS[role])
            if altered < messages:
                text = f"{attack} altered {altered:,} of the {messages:,} accepted messages of Byzantine {role}s"
                found[PARTLY_MISSED if altered else MISSED].append(text)
            elif ended and not messages:
                found[MISSED].append(f"no honest node accepted a message that {attack} could alter")
        if count := self.totals[MISSED_UPLOADS]:
            text = f"{count:,} uploaded values were not attacked, because no honest client sent the same path and shape"
            found[MISSED if found[MISSED] else PARTLY_MISSED].append(text)
        return {label: "; ".join(texts) for label, texts in found.items()}
