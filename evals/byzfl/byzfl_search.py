"""ByzFL's two optimised attacks. Its search tries only positive factors and has no upper limit, unlike kuiper's."""

from collections.abc import Callable

from torch import Tensor

from kuiper.aggregation import Rule
from kuiper.attacks._moments import mean, mean_and_deviation, shifted
from kuiper.attacks.line import Line


def search(error: Callable[[float], float]) -> float:
    """Return the best of 20 factors. Strides double from 10 until one brings no gain, and then shrink by 0.8 each."""
    best, largest, stride, growing = 0.0, error(0.0), 10.0, True
    for _ in range(19):
        found = error(best + stride)
        if found > largest:
            best, largest = best + stride, found
        else:
            growing = False
        stride *= 2 if growing else 0.8
    return best


def ipm(honest: Tensor, count: int, *, rule: Rule) -> Tensor:
    """Send -tau times the honest mean."""
    mu = mean(honest)
    line = Line(honest, count, rule, mu, None, mu, from_origin=True)
    return shifted(mu, mu, -1 - search(lambda tau: line.moved(-tau)), honest.dtype).expand(count, -1)


def alie(honest: Tensor, count: int, *, rule: Rule) -> Tensor:
    """Send the honest mean plus tau standard deviations."""
    mu, sigma = mean_and_deviation(honest)
    line = Line(honest, count, rule, mu, sigma, sigma)
    return shifted(mu, sigma, search(line.moved), honest.dtype).expand(count, -1)
