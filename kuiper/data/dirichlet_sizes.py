"""Dirichlet splits that limit the sizes of the nodes. Each returns the sample indices of every node.

Letters: n nodes, c classes.
"""

import numpy as np

from kuiper.errors import SpecError

_GROUP = 10
_MAX_SHARES = 30_000_000  # that are drawn before a split is refused, which takes a second or two
_OVERHEAD = 400  # A class costs as much time as this many more nodes.


def capped(labels: np.ndarray, nodes: int, rng: np.random.Generator, alpha: float, least: int) -> list[np.ndarray]:
    """Split class after class among the nodes that are still below the mean size, as NIID-Bench and PFLlib do.

    The split is drawn again until every node has `least` samples.

    Raises:
        SpecError: no draw succeeded.
    """
    remedy = f"raise alpha, {'lower min_samples, ' * (least > 1)}use fewer workers, or write `sizes: equal`"
    return _capped(labels, nodes, rng, alpha, least, remedy)


def grouped(labels: np.ndarray, nodes: int, rng: np.random.Generator, alpha: float, least: int) -> list[np.ndarray]:
    """Draw `capped` splits for groups of ten nodes, join them and cut them into equal parts (Lin et al. 2021).

    Raises:
        SpecError: in no draw did every node of a group get half the mean size.
    """
    shuffled, order = rng.permutation(len(labels)), []
    for first in range(0, nodes, _GROUP):
        count = min(_GROUP, nodes - first)
        own = shuffled[first * len(labels) // nodes : (first + count) * len(labels) // nodes]
        parts = _capped(labels[own], count, rng, alpha, len(own) // (2 * count), "raise alpha, or write `sizes: equal`")
        order.append(own[np.concatenate(parts)])
    return np.array_split(np.concatenate(order), nodes)


def equal(labels: np.ndarray, nodes: int, rng: np.random.Generator, alpha: float, least: int) -> list[np.ndarray]:
    """Give each node class probabilities from Dirichlet(alpha), and fill the nodes to equal sizes, as Dis-PFL does.

    In each turn, a random node that is not full draws one of the classes that have samples left.
    """
    left_c = np.unique(labels, return_counts=True)[1]
    # Logarithms of Gamma(alpha), whose softmax is Dirichlet. The values themselves underflow if alpha is small.
    logits_nc = np.log(rng.standard_gamma(alpha + 1, (nodes, len(left_c))))
    logits_nc -= rng.exponential(size=logits_nc.shape) / alpha
    # With exponential waiting times, every node that is not full is equally likely to be next.
    times = rng.exponential(size=(-(-len(labels) // nodes), nodes)).cumsum(0).ravel()[: len(labels)]
    owners = np.argsort(times) % nodes
    drawn, turn = _draw_classes(logits_nc, owners, rng), 0
    while ((wanted_c := np.bincount(drawn[turn:], minlength=len(left_c))) > left_c).any():
        # Accept all turns before the first that finds its class used up. Later turns for that class draw again.
        by_class = np.argsort(drawn[turn:], kind="stable")
        stop = turn + int(by_class[(wanted_c.cumsum() - wanted_c + left_c)[wanted_c > left_c]].min())
        left_c -= np.bincount(drawn[turn:stop], minlength=len(left_c))
        logits_nc[:, left_c == 0] = -np.inf
        turn, again = stop, stop + np.flatnonzero(left_c[drawn[stop:]] == 0)
        drawn[again] = _draw_classes(logits_nc, owners[again], rng)
    shuffled = rng.permutation(len(labels))
    return deal(shuffled[np.argsort(labels[shuffled], kind="stable")], owners[np.argsort(drawn, kind="stable")], nodes)


SPLITS = {"capped": capped, "equal": equal, "grouped": grouped}


def _capped(
    labels: np.ndarray, nodes: int, rng: np.random.Generator, alpha: float, least: int, remedy: str
) -> list[np.ndarray]:
    classes = class_members(labels)
    draws = max(1, _MAX_SHARES // (len(classes) * (nodes + _OVERHEAD)))
    for draw in range(draws):
        held_n, counts = np.zeros(nodes, np.int64), []
        for samples in classes:
            if not draw:
                rng.shuffle(samples)
            is_open_n = held_n < len(labels) / nodes
            shares_n = rng.dirichlet(np.full(nodes, alpha)) * is_open_n
            if not shares_n.any():  # They underflow if alpha is small.
                shares_n[is_open_n] = rng.dirichlet(np.full(is_open_n.sum(), alpha))
            ends = ((shares_n / shares_n.sum()).cumsum()[:-1] * len(samples)).astype(np.int64)
            counts.append(np.diff(np.concatenate([[0], ends, [len(samples)]])))
            held_n += counts[-1]
        if held_n.min() >= least:
            owners = np.concatenate([np.repeat(np.arange(nodes), counts_n) for counts_n in counts])
            return deal(np.concatenate(classes), owners, nodes)
    message = f"is {alpha:g}, and in each of {draws:,} draws, one of {nodes} nodes got fewer samples than {least}"
    raise SpecError(message, remedy, key="partition.alpha")


def _draw_classes(logits_nc: np.ndarray, owners: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """Draw a class for each entry of `owners`, with that node's probabilities."""
    nodes, rows = np.unique(owners, return_inverse=True)
    sums = np.exp(logits_nc[nodes] - logits_nc[nodes].max(1, keepdims=True)).cumsum(1)
    bounds = sums / sums[:, -1:] + np.arange(len(nodes))[:, None]
    return np.searchsorted(bounds.ravel(), rows + rng.random(len(rows)), "right") % logits_nc.shape[1]


def deal(samples: np.ndarray, owners: np.ndarray, nodes: int) -> list[np.ndarray]:
    """Group the samples (N,) by their owners (N,), and keep their order."""
    order = np.sort(owners * np.int64(len(owners)) + np.arange(len(owners))) % len(owners)  # a faster stable argsort
    return np.split(samples[order], np.bincount(owners, minlength=nodes).cumsum()[:-1])


def class_members(labels: np.ndarray) -> list[np.ndarray]:
    """Return the ascending sample indices of each class that occurs."""
    classes = np.unique(labels)
    return deal(np.arange(len(labels)), np.searchsorted(classes, labels), len(classes))
