"""The steps of `plot`, for tests that start from run directories or curves."""

from dataclasses import replace

from kuiper.analysis.clocks import time_axis
from kuiper.analysis.curves import average, runs_of, shared_score
from kuiper.analysis.grid import Panel, grid
from kuiper.analysis.layouts import for_screen
from kuiper.analysis.outcomes import Target
from kuiper.analysis.panels import WHOLE
from kuiper.analysis.plot import check_output, save
from kuiper.analysis.runs import X, load_runs
from kuiper.analysis.style import SIZES, Width, styled


def load_curves(folders, states=None, measure=None, include_degraded=False):
    return average(load_runs(folders, states, measure, include_degraded=include_degraded))


def plot_curves(curves, output, x=None, width=None):
    check_output(output)
    shared_score(curves)
    return save(draw(curves, x, width, opaque=output.suffix.lower() == ".eps"), output, width)


def time_to_accuracy(run, target):
    """Return the seconds until a run reaches a target, or None."""
    cost = Target(run.score, target).cost(replace(run, _included=True), X.TIME)
    return None if isinstance(cost, str) else cost


def draw(curves, x=None, width=None, opaque=False, view=WHOLE):
    """Draw curves as a figure of one metric, without transparency if `opaque`."""
    curves = [curve.continued() for curve in curves]
    time = time_axis(runs_of(curves))
    shown = [x] if x else [time] if width is Width.COLUMN else [time, X.ROUND]
    with styled(SIZES[width]):
        if width is None:
            return for_screen(curves, shown, opaque, view)
        return grid([Panel(curves, one) for one in shown], width, opaque, view=view)
