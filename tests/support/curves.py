"""The steps of `plot`, for tests that start from run directories or curves."""

from dataclasses import replace

from kuiper.analysis.curves import average, shared_score
from kuiper.analysis.outcomes import Target
from kuiper.analysis.plot import check_clocks, check_output, draw, save
from kuiper.analysis.runs import X, load_runs


def load_curves(folders, states=None, measure=None, include_degraded=False):
    return average(load_runs(folders, states, measure, include_degraded=include_degraded))


def plot_curves(curves, output, x=None, width=None):
    check_output(output)
    shared_score(curves)
    check_clocks(curves, x)
    return save(draw(curves, x, width, opaque=output.suffix.lower() == ".eps"), output, width)


def time_to_accuracy(run, target):
    """Return the seconds until a run reaches a target, or None."""
    cost = Target(run.score, target).cost(replace(run, _included=True), X.TIME)
    return None if isinstance(cost, str) else cost
