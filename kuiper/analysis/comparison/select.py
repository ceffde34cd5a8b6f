"""Step 1: the runs that count."""

from kuiper._base.score import ATTACK_SUCCESS
from kuiper.analysis.comparison.request import Request
from kuiper.analysis.study import Runs
from kuiper.analysis.tuning import choose


def select(runs: Runs, request: Request) -> Runs:
    """Return the runs at their tuned values. A tuned axis keeps all its values if the request names it."""
    if runs.tune and runs.tune["over"] not in request.named_axes:
        runs, _ = choose(runs)
    if request.value == ATTACK_SUCCESS.name:
        runs = with_backdoor(runs) or runs
    return runs.without_chosen(keep=[*request.named_axes, *request.baseline])


def with_backdoor(runs: Runs) -> Runs | None:
    """Return the runs that measure a backdoor's success or have no evaluation; None if no run measures it."""
    kept = [run for run in runs if not run.evaluations or any(ATTACK_SUCCESS.name in each for each in run.evaluations)]
    return runs.having(kept, runs.gaps) if any(run.evaluations for run in kept) else None
