"""Totals of the attackers' messages over a run, and the caveats that follow from them."""

from collections import Counter
from collections.abc import Mapping
from itertools import chain
from typing import Any

from kuiper._base.roles import ATTACK_COUNTS, MISSED_UPLOADS, SHARE_COUNTS
from kuiper.results.attack_shares import AttackShares
from kuiper.results.caveats import MISSED, PARTLY_MISSED, Caveats


class AttackTotals:
    """Adds up the `ATTACK_COUNTS` of the steps.

    Attributes:
        attacks: names of the attacks that should alter messages, by the role of the attackers.
        totals: by the name of the count.
        nominal: the attackers' share of the nodes, by role.
        has_f: True if the job has an aggregator.
        measured: by role, the totals of the steps that have `SHARE_COUNTS`. Steps of earlier releases have none.
    """

    def __init__(self) -> None:
        self.attacks: dict[str, str] = {}
        self.totals: Counter[str] = Counter()
        self.nominal: dict[str, float] = {}
        self.has_f = False
        self.measured: dict[str, dict[str, int]] = {}

    def add(self, values: Mapping[str, Any]) -> None:
        """Add the values of a step."""
        names = (*chain(*ATTACK_COUNTS.values()), MISSED_UPLOADS)
        self.totals.update({name: values[name] for name in names if name in values})
        for role, (accepted, over_f) in SHARE_COUNTS.items():
            if values.get(accepted):
                step = {"attacking": values.get(ATTACK_COUNTS[role][0], 0), "accepted": values[accepted]}
                step |= {"steps": 1, "steps_over_f": int(values[over_f] > 0)}
                before = self.measured.get(role, {})
                self.measured = self.measured | {role: {name: before.get(name, 0) + step[name] for name in step}}

    def shares(self) -> AttackShares:
        """Return the measured share of each role whose attackers could have sent a message."""
        return {
            role: {
                "nominal": self.nominal[role],
                "share": each["attacking"] / each["accepted"],
                "accepted": each["accepted"],
                "steps": each["steps"],
                "steps_over_f": each["steps_over_f"] if self.has_f else None,
            }
            for role, each in self.measured.items()
            if role in self.nominal
        }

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
