"""A validation set: training samples that are neither trained on nor part of the test score."""

from dataclasses import fields, replace
from typing import Any

import numpy as np
from torch import Tensor

from kuiper.data.dataset import Dataset
from kuiper.data.kept import derived
from kuiper.data.masking import FixedMasks
from kuiper.data.sampling import stratified_order
from kuiper.data.source import Source
from kuiper.errors import SpecError


def hold_out(data: Dataset, fraction: float, seed: int, client_sizes: tuple[int, int | None] | None = None) -> Dataset:
    """Return the dataset with a part of its training set, drawn by seed, as its validation set.

    Both parts hold the classes in the proportion of the whole. The remaining training samples keep their order.

    Args:
        fraction: of the training set, rounded to whole samples.
        client_sizes: the least and the most samples of a client that takes part, if the partition goes by client.
            No sample is held out that would move its client across these bounds.

    Raises:
        SpecError: that is no sample at all, or leaves none to train on.
    """
    total = len(data.train)
    count = round(fraction * total)
    if not 0 < count < total:
        raise SpecError(
            f"{fraction:g} of {total} training samples is {count}, which empties a set",
            "write 0 for none, or another fraction",
            key="validation",
        )
    order = stratified_order(data.labels.numpy(), seed, "validation")
    if client_sizes and data.train_clients is not None:
        order = order[_can_spare(data.train_clients.numpy()[order], *client_sizes)]
        if len(order) < count:
            raise SpecError(
                f"{fraction:g} is {count} samples, but the clients can spare only {len(order)}, because "
                f"each keeps at least {client_sizes[0]}",
                "lower `validation` or `partition.min_samples`",
                key="validation",
            )
    held = np.sort(order[:count])
    stays = np.delete(np.arange(total), held)
    training = {one.name: getattr(data, one.name) for one in fields(data) if "train_" in one.name}
    validation = data.train_as_test.subset(held)
    if data.masked:
        validation = FixedMasks(validation, data.masked, data.vocabulary, seed)
    x, y = validation.take(np.arange(count)) if data.in_memory else (validation, validation.labels)
    return replace(
        data,
        **{name: _select(each, stays) for name, each in training.items()},
        validation_x=x,
        validation_y=y,
        _validation_indices=held,
        _validation_owners=_owners(data, held),
    )


def _owners(data: Dataset, held: np.ndarray) -> np.ndarray | None:
    """Return the pairs (2, P) of a position in `held` and a client that holds this training sample."""
    if data._train_holders is not None:
        return np.stack(data._train_holders[held].nonzero()).astype(np.int64)
    return None if data.train_clients is None else np.stack([np.arange(len(held)), data.train_clients.numpy()[held]])


def _can_spare(clients: np.ndarray, least: int, most: int | None) -> np.ndarray:
    """Mark all samples but the last ones of each client, which keep it on its side of the bounds."""
    _, owners, sizes = np.unique(clients, return_inverse=True, return_counts=True)
    kept = np.where(sizes >= least, least, 0)
    if most is not None:
        kept[sizes > most] = most + 1
    rank = np.argsort(np.argsort(owners, kind="stable")) - (np.cumsum(sizes) - sizes)[owners]
    return (rank < (sizes - kept)[owners]) | (clients < 0)


def _select(values: Any, indices: np.ndarray) -> Any:
    if values is None:
        return None
    if isinstance(values, Tensor):
        return _rows(values, indices.astype(np.int64).tobytes())
    return values.subset(indices) if isinstance(values, Source) else values[indices]


@derived
def _rows(values: Tensor, indices: bytes) -> Tensor:
    """Copy the rows at int64 indices. The jobs of a study with the same split share one copy."""
    return values[np.frombuffer(indices, np.int64).copy()]
