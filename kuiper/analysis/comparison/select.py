"""Step 1: the runs that count."""

from __future__ import annotations

from kuiper.analysis.comparison.request import Request
from kuiper.analysis.study import Runs
from kuiper.analysis.tuning import choose


def select(runs: Runs, request: Request) -> Runs:
    """Return the runs at their tuned values. A tuned axis keeps all its values if the request names it."""
    if runs.tune and runs.tune["over"] not in request.named_axes:
        runs, _ = choose(runs)
    return runs.without_chosen(keep=[*request.named_axes, *request.baseline])
