"""Samples on which a model is scored node by node: the same ones at every evaluation, in bounded number.

Letters: n nodes, k of them that are scored.
"""

from typing import NamedTuple

import numpy as np

from kuiper import random
from kuiper._base.score.undefined import warn_once
from kuiper.data import Dataset, Source
from kuiper.data.silos import ClientData
from kuiper.errors import SpecError
from kuiper.learner.batches import Batches

NODES, _SAMPLES = 200, 20
"""Nodes that are scored at most by default, and samples of each at least, where it has them."""
_VALIDATION_SAMPLES = 100


class LocalSamples(NamedTuple):
    """The samples of k nodes.

    Attributes:
        part: 'test' or 'train', the set that they are of; or 'held_out', training samples that no node trains on.
        indices: into that set, by node id.
        sizes: (k,) number of such samples that each node has, which may be more than are scored.
    """

    part: str
    indices: dict[int, np.ndarray]
    sizes: np.ndarray


def local_samples(data: Dataset, batches: Batches, nodes: np.ndarray, most_nodes: int = NODES) -> LocalSamples:
    """Choose samples of nodes (n,): those that they hold out, else their own test samples, else training samples.

    Nodes without a sample of the chosen kind are not scored. Of more than `most_nodes`, as many are drawn by seed.
    Only training samples are capped, except those of `client_dataset`: all nodes together get at most twice as many
    as the test set has, though 20 each.
    """
    part, starts, ends, order = _ranges(data, batches, nodes)
    scored = np.flatnonzero(ends > starts)
    if not len(scored):
        raise SpecError("no evaluated honest client has two samples", "use a milder partition", key="client_holdout")
    if len(scored) > most_nodes:
        scored = scored[random.chosen(batches.data_seed, "scored nodes", len(scored), most_nodes)]
    uses_all = part != "train" or isinstance(data, ClientData)
    most = len(order) if uses_all else max(_SAMPLES, 2 * len(data.test) // len(scored))
    chosen = {}
    for node, start, end in zip(*(each[scored].tolist() for each in (nodes, starts, ends)), strict=True):
        index = order[start:end]
        if len(index) > most:
            index = index[random.permutation(batches.data_seed, "scored samples", node, 0, len(index))[:most]]
        chosen[node] = index
    return LocalSamples(part, chosen, (ends - starts)[scored])


def own_validation_samples(batches: Batches, nodes: np.ndarray) -> dict[int, Source]:
    """Return the validation samples that belong to each of nodes (k,). A node without any has no entry."""
    data, of_nodes = batches.data, _clients(batches.data, batches)
    assert data.validation is not None and data._validation_owners is not None and of_nodes is not None
    samples, clients = data._validation_owners
    indices = {node: samples[clients == of_nodes[node]] for node in nodes.tolist()}
    return {node: data.validation.subset(own) for node, own in indices.items() if len(own)}


def matched_validation_samples(validation: Source, batches: Batches, nodes: np.ndarray) -> dict[int, Source]:
    """Choose validation samples for each of nodes (k,), in the class proportions of its training samples.

    The samples are evenly spaced and may repeat. Together, the nodes get four times as many as the set has, though
    at least 100 each.
    """
    count, chosen = max(_VALIDATION_SAMPLES, 4 * len(validation) // len(nodes)), {}
    labels = np.zeros(len(validation)) if validation.labels is None else validation.labels.cpu().numpy()
    order = np.argsort(labels, kind="stable")
    classes, sizes = np.unique(labels, return_counts=True)
    train_labels = None if validation.labels is None else batches.data.labels.cpu().numpy()
    for rank, node in enumerate(nodes.tolist()):
        held = sizes if train_labels is None else (train_labels[batches.shard(node), None] == classes).sum(0)
        cumulative = np.repeat((held if held.any() else sizes) / sizes, sizes).cumsum()
        points = (np.arange(count) + (rank + 0.5) / len(nodes)) / count
        chosen[node] = validation.subset(order[np.searchsorted(cumulative, points * cumulative[-1])])
    return chosen


def warn_of_unscored(batches: Batches, nodes: np.ndarray) -> int:
    """Return the number of nodes (n,) that lack the kind of samples on which the others are scored, with a warning."""
    part, starts, ends, _ = _ranges(batches.data, batches, nodes)
    if lacking := nodes[ends == starts].tolist():
        listed = ", ".join(map(str, lacking[:5])) + ", ..." * (len(lacking) > 5)
        message = f"scores: leaving out {len(lacking)} of {len(nodes)} clients, which have no {part.replace('_', '-')}"
        remedy = "; give them some, or write `client_holdout: 0.25`" if part == "test" else ""
        warn_once(batches, "samples", f"{message} samples: {listed}{remedy}")
    return len(lacking)


def has_test_samples(batches: Batches, nodes: np.ndarray) -> bool:
    """Return True if any of nodes (n,) has samples to be scored on that it does not train on."""
    return _ranges(batches.data, batches, nodes)[0] != "train"


def has_validation_samples(batches: Batches, nodes: np.ndarray) -> bool:
    """Return True if a validation sample belongs to any of nodes (n,)."""
    owners, clients = batches.data._validation_owners, _clients(batches.data, batches)
    return owners is not None and clients is not None and bool(np.isin(clients[nodes], owners[1]).any())


def _clients(data: Dataset, batches: Batches) -> np.ndarray | None:
    """Return the client (n,) that each node is. A partition that ignores clients may still give each node one."""
    if batches.clients is not None or data.train_clients is None:
        return batches.clients
    held = data.train_clients.cpu().numpy()[batches.samples]
    first = held[batches.starts]
    return first if (held == np.repeat(first, batches.sizes)).all() else None


def _ranges(data: Dataset, batches: Batches, nodes: np.ndarray) -> tuple[str, np.ndarray, np.ndarray, np.ndarray]:
    """Return the kind of samples, the start and end (n,) of each node's in a list of indices, and that list."""
    for part, shards in (("held_out", data.held_out), ("test", data._test_shards)):
        if shards is not None:
            bounds = np.cumsum([0, *map(len, shards)])
            return part, bounds[nodes], bounds[nodes + 1], np.concatenate(shards)
    if isinstance(data, ClientData):
        bounds = np.cumsum([0, *(report["test"] for report in data.silos.reports)])
        if bounds[-1]:
            return "test", bounds[nodes], bounds[nodes + 1], np.arange(bounds[-1])
    if (owners := _clients(data, batches)) is not None and data.test_clients is not None:
        clients = data.test_clients.cpu().numpy()
        by_client = np.argsort(clients, kind="stable")
        first, last = (np.searchsorted(clients[by_client], owners[nodes], side) for side in ("left", "right"))
        if (last > first).any():
            return "test", first, last, by_client
    return "train", batches.starts[nodes], batches.starts[nodes] + batches.sizes[nodes], batches.samples
