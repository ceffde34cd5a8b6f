"""Attacks of Byzantine nodes, as pure functions; each yaml says what its attack acts on.

    attack = make({"alie": {}}, n=25, f=5)
    byzantine_rows = attack(honest_rows)

`gather` attacks are omniscient: (honest (h, d), count) -> (count, d). With `knowledge: own` the same
function is given, in place of honest rows, those of `batches` that each attacker computes of its own data;
the result stands for its gradient or update, before worker momentum, and nothing is replaced at the
receiver. `rows` attacks see only the attackers' own rows; on models that Byzantine servers would publish,
sign_flip, reverse, random and drop are those servers' attacks. `labels`
and `inputs` attacks see only the attackers' own data. A `samples` attack returns a `Poisoning`, which may
also change their local training and their updates. A crash sends nothing and needs no function. Adding
one is a function in a file here, a yaml in config/groups/attack, and a row in the table of
tests/support/attacks.py.
"""

from kuiper.attacks.alie import alie
from kuiper.attacks.attack import Attack, make, names
from kuiper.attacks.cut import cut
from kuiper.attacks.data import corrupt_inputs, label_flip, label_permutation
from kuiper.attacks.dissensus import dissensus, echo
from kuiper.attacks.distance import min_max, min_sum
from kuiper.attacks.fang import fang_krum, fang_trimmed_mean
from kuiper.attacks.ipm import ipm
from kuiper.attacks.mimic import mimic
from kuiper.attacks.optimal import optimal_alie, optimal_ipm
from kuiper.attacks.own import drop, inf, nan, random_row, reverse, sign_flip, zero
from kuiper.attacks.perturbation import small_perturbation
from kuiper.attacks.spoof import spoof

__all__ = [
    "Attack", "alie", "corrupt_inputs", "cut", "dissensus", "drop", "echo", "fang_krum", "fang_trimmed_mean", "inf",
    "ipm", "label_flip", "label_permutation", "make", "mimic", "min_max", "min_sum", "names", "nan", "optimal_alie",
    "optimal_ipm", "random_row", "reverse", "sign_flip", "small_perturbation", "spoof", "zero",
]  # fmt: skip
