"""Partitions of the training set among nodes: every sample belongs to exactly one node.

Composition checks the parameters against the `_bounds_` and `_choices_` of their group files.
"""

import heapq
from collections.abc import Callable

import numpy as np

from kuiper.data.dirichlet_sizes import SPLITS, class_members, deal
from kuiper.errors import SpecError


def iid(labels: np.ndarray, nodes: int, rng: np.random.Generator) -> list[np.ndarray]:
    """Shuffle, then cut into parts whose sizes differ by at most one.

    Args:
        labels: (N,), of which only the length counts.
        nodes: how many parts.
        rng: keyed by the job's seed.

    Returns:
        per node its sample indices, int64, ascending.

    Raises:
        SpecError: more nodes than samples.
    """
    _check(len(labels), nodes, min_samples=1)
    return [np.sort(part) for part in np.array_split(rng.permutation(len(labels)), nodes)]


def dirichlet(
    labels: np.ndarray,
    nodes: int,
    rng: np.random.Generator,
    *,
    alpha: float = 0.5,
    min_samples: int = 1,
    rounding: str = "unbiased",
    sizes: str = "free",
) -> list[np.ndarray]:
    """Skew by label: class c is shared out in proportions drawn from Dirichlet(alpha, ..., alpha).

    Small alpha gives a class to a few nodes; large alpha tends to equal shares of every class
    (Yurochkin et al. 2019). A node left with fewer than `min_samples` is filled, one sample at a
    time, from the node that then holds most. Others draw the whole partition again until it fits,
    which for many nodes and small alpha never ends.

    Hsu, Qi & Brown (2019) instead draw the class proportions of equally large nodes from Dirichlet(alpha * prior).
    Their alpha is about this one times the number of classes.

    Args:
        labels: (N,) class of each sample.
        nodes: how many parts.
        rng: keyed by the job's seed.
        alpha: concentration, above 0.
        min_samples: that every node holds, at least 1.
        rounding: "unbiased" rounds a node's share of a class up or down at random, so that its expected size is
            exact. "up" rounds every boundary between nodes up, as releases up to 0.3.0 did. That gives node 0
            a sample of every class.
        sizes: "free" is the split above. "capped", "equal" and "grouped" are those of `kuiper.data.dirichlet_sizes`,
            which ignore `rounding`.

    Returns:
        per node its sample indices, int64, ascending.

    Raises:
        SpecError: there are fewer than nodes * min_samples samples.
    """
    if sizes in SPLITS:
        _check(len(labels), nodes, min_samples)
        return [np.sort(part) for part in SPLITS[sizes](labels, nodes, rng, alpha, min_samples)]
    return _share_out(labels, nodes, rng, min_samples, rounding, lambda _: rng.dirichlet(np.full(nodes, alpha)))


def class_ratios(
    labels: np.ndarray, nodes: int, rng: np.random.Generator, *, min_samples: int = 1, rounding: str = "unbiased"
) -> list[np.ndarray]:
    """Skew by label and size: class c is shared out in proportion to one uniform draw in (0, 1] per node.

    The random ratios of Oort (Lai et al. 2021): a mild skew, of the variance that `dirichlet` has at
    alpha = 3.

    Args:
        labels: (N,) class of each sample.
        nodes: how many parts.
        rng: keyed by the job's seed.
        min_samples: that every node holds, at least 1, filled as in `dirichlet`.
        rounding: as in `dirichlet`.

    Returns:
        per node its sample indices, int64, ascending.

    Raises:
        SpecError: there are fewer than nodes * min_samples samples.
    """

    def shares(_: int) -> np.ndarray:
        ratios_n = 1 - rng.random(nodes)
        return ratios_n / ratios_n.sum()

    return _share_out(labels, nodes, rng, min_samples, rounding, shares)


def long_tail(
    labels: np.ndarray,
    nodes: int,
    rng: np.random.Generator,
    *,
    imbalance: float = 10.0,
    min_samples: int = 1,
    rounding: str = "unbiased",
) -> list[np.ndarray]:
    """Long-tailed classes on every node: imbalance^(-r / (C - 1)) of the r-th for one of the first, r < C.

    The exponential profile of Cao et al. (2019), who thin out the one training set and drop the rest.
    Here nothing is dropped: every node has another first class, the rest follow in a common cyclic
    order, and each class is shared out in proportion to what the nodes ask of it. The profile is
    exact where the classes are of one size and their number divides the number of nodes; one node
    alone holds everything, and no tail.

    Args:
        labels: (N,) class of each sample.
        nodes: how many parts.
        rng: keyed by the job's seed.
        imbalance: how many times as often the first class is held as the last, at least 1.
        min_samples: that every node holds, at least 1, filled as in `dirichlet`.
        rounding: as in `dirichlet`.

    Returns:
        per node its sample indices, int64, ascending.

    Raises:
        SpecError: there are fewer than nodes * min_samples samples.
    """
    classes = len(np.unique(labels))
    position_c, first_n = rng.permutation(classes), rng.permutation(nodes) % max(classes, 1)

    def shares(label: int) -> np.ndarray:
        rank_n = (position_c[label] - first_n) % classes
        asked_n = float(imbalance) ** (-rank_n / max(classes - 1, 1))
        return asked_n / asked_n.sum()

    return _share_out(labels, nodes, rng, min_samples, rounding, shares)


def shards(labels: np.ndarray, nodes: int, rng: np.random.Generator, *, shards_per_node: int = 2) -> list[np.ndarray]:
    """Sort by label, cut into nodes * shards_per_node shards, deal each node as many at random.

    The "pathological" split of McMahan et al. (2017): with two shards most nodes hold two classes.
    Samples of one class are shuffled first; shards differ by one sample at most.

    Args:
        labels: (N,) class of each sample.
        nodes: how many parts.
        rng: keyed by the job's seed.
        shards_per_node: at least 1.

    Returns:
        per node its sample indices, int64, ascending.

    Raises:
        SpecError: there are more shards than samples.
    """
    _check(len(labels), nodes, shards_per_node)
    shuffled = rng.permutation(len(labels))
    ordered = shuffled[np.argsort(labels[shuffled], kind="stable")]
    cut = np.array_split(ordered, nodes * shards_per_node)
    dealt = rng.permutation(len(cut)).reshape(nodes, shards_per_node)
    return [np.sort(np.concatenate([cut[shard] for shard in hand])) for hand in dealt]


def gamma_similarity(
    labels: np.ndarray, nodes: int, rng: np.random.Generator, *, gamma: float = 0.5
) -> list[np.ndarray]:
    """Deal a part gamma of the samples at random, the rest in order of their labels.

    Every node has equally many of both parts, give or take one (Karimireddy et al. 2020, section 7). With
    gamma = 0 most nodes hold one class or two; gamma = 1 is `iid`.

    Args:
        labels: (N,) class of each sample.
        nodes: how many parts.
        rng: keyed by the job's seed.
        gamma: similarity of the nodes, from 0 to 1.

    Returns:
        per node its sample indices, int64, ascending.

    Raises:
        SpecError: there are more nodes than samples.
    """
    _check(len(labels), nodes, min_samples=1)
    mixed, rest = np.split(rng.permutation(len(labels)), [round(gamma * len(labels))])
    ordered = rest[np.argsort(labels[rest], kind="stable")]
    # array_split makes the first parts larger: from opposite ends no node is without a sample
    halves = zip(np.array_split(mixed, nodes), reversed(np.array_split(ordered, nodes)), strict=True)
    return [np.sort(np.concatenate(half)) for half in halves]


def label_groups(labels: np.ndarray, nodes: int, rng: np.random.Generator, *, groups: int = 2) -> list[np.ndarray]:
    """Nodes in groups that share no class: the first nodes have the first classes, mixed among them, and so on.

    With two groups on the graph `dumbbell` each clique knows half of the classes (He, Karimireddy & Jaggi 2022).

    Args:
        labels: (N,) class of each sample.
        nodes: how many parts.
        rng: keyed by the job's seed.
        groups: of nodes, and of classes; classes are cut where the samples are, so that one may be in two groups.

    Returns:
        per node its sample indices, int64, ascending.

    Raises:
        SpecError: there are more groups than nodes, or more nodes than samples.
    """
    if not 1 <= groups <= nodes:
        raise SpecError(
            f"{groups} is not in [1, {nodes}], the number of nodes", "2 is two halves", key="partition.groups"
        )
    _check(len(labels), nodes, min_samples=1)
    shuffled = rng.permutation(len(labels))
    ordered = np.array_split(shuffled[np.argsort(labels[shuffled], kind="stable")], nodes)
    parts = []
    for members in np.array_split(np.arange(nodes), groups):
        mine = rng.permutation(np.concatenate([ordered[node] for node in members]))
        parts += [np.sort(part) for part in np.array_split(mine, len(members))]
    return parts


def zipf(
    labels: np.ndarray, nodes: int, rng: np.random.Generator, *, exponent: float = 1.0, min_samples: int = 1
) -> list[np.ndarray]:
    """Sizes by Zipf's law, labels mixed: the r-th largest node holds a share proportional to r^-exponent.

    Which node is the r-th largest is drawn. Nodes below `min_samples` are filled as in `dirichlet`.

    Args:
        labels: (N,), of which only the length counts.
        nodes: how many parts.
        rng: keyed by the job's seed.
        exponent: 0 gives equal sizes; 1 a largest node n times the smallest.
        min_samples: that every node holds, at least 1.

    Returns:
        per node its sample indices, int64, ascending.

    Raises:
        SpecError: there are fewer than nodes * min_samples samples.
    """
    _check(len(labels), nodes, min_samples)
    shares_n = (1.0 + rng.permutation(nodes)) ** -float(exponent)
    bounds = np.rint(np.cumsum(shares_n / shares_n.sum()) * len(labels)).astype(np.int64)[:-1]
    parts = np.split(rng.permutation(len(labels)), bounds)
    return [np.sort(part) for part in _fill(parts, min_samples)]


def _share_out(
    labels: np.ndarray,
    nodes: int,
    rng: np.random.Generator,
    min_samples: int,
    rounding: str,
    shares: Callable[[int], np.ndarray],
) -> list[np.ndarray]:
    """Cut every class between the nodes.

    Args:
        shares: of the c-th class that occurs, (nodes,), summing to 1.
    """
    _check(len(labels), nodes, min_samples)
    classes = enumerate(class_members(labels))
    cuts = [(rng.permutation(each), np.cumsum(shares(index))[:-1] * len(each)) for index, each in classes]
    shuffled = rng.permutation(len(labels))
    owner = np.empty(len(labels), np.int64)
    for members, bounds in cuts:
        # Systematic sampling. The offsets are drawn last, so that a seed gives both roundings the same proportions.
        offset = rng.random() if rounding == "unbiased" else 0
        owner[members] = np.searchsorted(bounds, np.arange(len(members)) + offset, side="right")
    return [np.sort(part) for part in _fill(deal(shuffled, owner[shuffled], nodes), min_samples)]


def _fill(parts: list[np.ndarray], min_samples: int) -> list[np.ndarray]:
    """Move last samples of the largest parts (of equal ones, the first) to those below `min_samples`."""
    largest = [(-len(part), node) for node, part in enumerate(parts) if len(part) > min_samples]
    heapq.heapify(largest)
    for node, part in enumerate(parts):
        gained: list[np.int64] = []
        while len(part) + len(gained) < min_samples:
            negative_size, donor = largest[0]
            gained.append(parts[donor][-1])
            parts[donor] = parts[donor][:-1]
            if -negative_size - 1 > min_samples:
                heapq.heapreplace(largest, (negative_size + 1, donor))
            else:
                heapq.heappop(largest)
        if gained:
            parts[node] = np.concatenate([part, np.array(gained, np.int64)])
    return parts


def _check(samples: int, nodes: int, min_samples: int) -> None:
    if samples < nodes * min_samples:
        raise SpecError(
            f"{nodes} nodes need {min_samples} sample(s) each, the training set has {samples}",
            f"choose at most {samples // min_samples} nodes or a larger dataset",
            key="num_workers",
        )
