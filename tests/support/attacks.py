"""The table of attacks that the property tests cover."""

from dataclasses import dataclass
from typing import Any

from kuiper import aggregation, attacks


@dataclass(frozen=True)
class Row:
    """An attack as a spec writes it, and what it acts on."""

    name: str
    acts_on: str
    spec: Any = None

    def make(self, n: int, f: int) -> attacks.Attack:
        return attacks.make(self.spec or self.name, n, f, aggregation.make("trimmed_mean", f=f))


ATTACKS = [
    Row("none", "none"),
    Row("crash", "nothing_sent"),
    Row("label_flip", "labels"),
    Row("label_permutation", "labels"),
    Row("corrupt_inputs", "inputs"),
    Row("backdoor", "samples"),
    *(Row(name, "rows") for name in ("sign_flip", "reverse", "random", "drop", "nan", "inf", "zero")),
    Row("gaussian", "rows"),
    *(Row(name, "gather") for name in ("ipm", "empire", "full_gradient_negation", "mimic", "min_max", "min_sum")),
    Row("alie", "gather", {"alie": {"z": 1.5}}),
    Row("little", "gather", {"little": {"z": 1.5}}),
    Row("mimic-warm-up", "gather", {"mimic": {"warm_up": 3}}),
    Row("min_max-std", "gather", {"min_max": {"direction": "std"}}),
    Row("min_sum-sign", "gather", {"min_sum": {"direction": "sign"}}),
    Row("optimal_ipm", "gather"),
    Row("optimal_alie", "gather"),
    *(Row(name, "gather") for name in ("fang_krum", "fang_trimmed_mean", "small_perturbation")),
    Row("small_perturbation-all", "gather", {"small_perturbation": {"changed": "all"}}),
    Row("dissensus", "neighbours"),
    *(Row(name, "neighbours") for name in ("echo", "cut", "spoof")),
]
SENDING = [row for row in ATTACKS if row.acts_on in ("rows", "gather", "neighbours")]
