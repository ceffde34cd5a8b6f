"""The choice of a search whose study.json has `rungs`. The other candidates may lack the runs to choose again."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from kuiper.cluster.study.search.race import race
from kuiper.results.choice import Candidates, Choice, Rule, choose, hopeless
from kuiper.results.seeds import MISSING, Outcome

STORED_KEYS = "factor", "rungs"


def keeps_its_choice(search: Mapping[str, Any]) -> bool:
    """Return True for such a record, unless every candidate has all its runs."""
    return "rungs" in search and any(map(search.get, ("rungs", "race", "tune_on")))


def stored_choice(
    search: Mapping[str, Any], candidates: Candidates, rule: Rule, outcome_at: Callable[[int, str], Outcome]
) -> Choice:
    """Return the choice as it was made: every attack counts, and a candidate with a lost seed cannot win.

    With successive halving, each rung kept the best `1 / factor`, and the next best replaced a candidate that was lost.

    Args:
        outcome_at: returns the outcome of a run at a step.
    """
    order, places = list(candidates), len(candidates)
    for step in search["rungs"]:
        at_rung = replace(rule, outcome_of=partial(outcome_at, step))
        results = {name: at_rung.result(seeds) for name, seeds in candidates.items()}
        order = [name for name in order if not results[name].lost]
        if any(MISSING in results[name].lacking for name in order[:places]):
            break
        kept = [name for name in candidates if name in order[:places]]
        order[:places] = sorted(kept, key=lambda name: results[name].rank(rule.by.lower_is_better))
        places = max(1, places // search["factor"])
    finalists = [name for name in order if not rule.result(candidates[name]).lost][:places]
    if search.get("race"):
        choice = race(candidates, rule, ignores_attacks=False)
    elif finalists:
        choice = choose({name: seeds for name, seeds in candidates.items() if name in finalists}, rule, ignored=())
    else:
        return Choice(rule.by, {name: rule.result(seeds) for name, seeds in candidates.items()}, counted=candidates)
    chosen = None if choice.chosen and choice.tried[choice.chosen].lost else choice.chosen
    return replace(choice, chosen=chosen, is_outdated=bool(hopeless(choice.counted, rule)))
