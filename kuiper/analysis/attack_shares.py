"""The note on configurations whose attackers supplied another share of the messages than their share of the nodes."""

import math
from collections import defaultdict
from collections.abc import Sequence

from kuiper import registry
from kuiper.analysis.runs import Run
from kuiper.identity.configuration import configuration_key
from kuiper.results.notes import Note

_FALSE_NOTES = 0.01
"""The highest probability that sampling alone gives a table the note."""


def share_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a sentence if the share of a configuration, over all its seeds, differs by more than chance.

    Gossip is left out, because there the graph sets the share.
    """
    groups: dict[tuple[str, str], list[Run]] = defaultdict(list)
    for run in runs:
        for role in run._attack_shares:
            if not registry.uses(run.config["conf"]["algorithm"], "topology"):
                groups[configuration_key(run.config), role].append(run)
    found, folders = [], []
    for (_, role), seeds in groups.items():
        shares = [run._attack_shares[role] for run in seeds]
        accepted, nominal = sum(each["accepted"] for each in shares), shares[0]["nominal"]
        share = sum(each["share"] * each["accepted"] for each in shares) / accepted
        # Chernoff's bound, which also holds for sampling without replacement (Hoeffding 1963).
        if accepted * _divergence(share, nominal) > math.log(2 * len(groups) / _FALSE_NOTES):
            folders += [run.folder for run in seeds]
            found.append(
                f"Byzantine {role}s are {nominal:.1%} of the {role}s, but supplied {share:.1%} of the accepted "
                f"messages in {seeds[0].config['job']['job_name']}"
            )
    more = f"; the share also differs in {len(found) - 1} more of the configurations" if found[1:] else ""
    return [Note("attack share", f"{found[0]}{more}.", folders)] if found else []


def _divergence(share: float, nominal: float) -> float:
    """Return the Kullback-Leibler divergence of two Bernoulli distributions."""
    return sum(p * math.log(p / q) for p, q in ((share, nominal), (1 - share, 1 - nominal)) if p > 0)
