"""The band around a curve, which shows how much its seeds differ."""

from collections.abc import Sequence

import numpy as np

from kuiper.analysis.curves import Curve, half_width

BANDS = {
    "ci": ", band: its 95 % confidence interval",
    "std": ", band: ± one standard deviation",
    "range": ", band: their range",
    "none": "",
}
"""The kinds of band, each with the words that follow "mean of 3 seeds" in a caption."""
MOST_BANDS = 50  # More would cover one another completely.


def default_band(curves: Sequence[Curve]) -> str:
    """Return the band of a figure. The confidence interval of two seeds is 13 times as wide as their range."""
    if len({curve.label for curve in curves}) > MOST_BANDS:
        return "none"
    return "range" if any(len(curve.runs) == 2 for curve in curves) else "ci"


def edges(values_rt: np.ndarray, band: str | None) -> tuple[list[float], list[float]]:
    """Return the lower and the upper edge of a band over r runs at t steps; both are empty if there is no band."""
    if len(values_rt) < 2 or band == "none":
        return [], []
    if band == "range":
        return values_rt.min(axis=0).tolist(), values_rt.max(axis=0).tolist()
    half = values_rt.std(axis=0, ddof=1) if band == "std" else half_width(values_rt)
    mean = values_rt.mean(axis=0)
    return (mean - half).tolist(), (mean + half).tolist()
