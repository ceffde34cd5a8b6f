"""Digests of a data set, and the form of its samples, by which processes see that they hold the same one."""

import hashlib
from dataclasses import replace

import numpy as np
from torch import Tensor

from kuiper import random
from kuiper.data.dataset import Dataset
from kuiper.data.kept import derived
from kuiper.data.source import digest_of
from kuiper.data.targets import UNITS, kind_of

_BYTES = 16


def digests(data: Dataset) -> dict[str, str]:
    """Digests of the training and of the test set, 32 hexadecimal digits each.

    They are of the samples (and clients) as they are in memory, in their order: equal for files that hold the same
    samples in another folder, compression or order of arrays. Takes about 1 s a GB. Data that stay on disk
    are covered only in part, see `Source.digest`.

    Args:
        data: on the CPU, before samples are held out for validation or shared out among nodes.

    Returns:
        {"train": ..., "test": ...}
    """
    if (holders := data._train_holders) is not None:
        found = digests(replace(data, _train_holders=None))
        return found | {"train": digest_of(found["train"], np.array([*holders.nonzero(), holders.data], np.int64))}
    if not data.in_memory:
        weights = () if data.train_weights is None else (data.train_weights,)
        return {
            "train": digest_of(data.classes, data.train.digest(), data.train_clients, *weights),
            "test": digest_of(data.classes, data.test.digest()),
        }
    return {"train": _digest(data.classes, data.train_x, data.train_y, data.train_clients),
            "test": _digest(data.classes, data.test_x, data.test_y)}  # fmt: skip


def split_digest(samples: np.ndarray, starts: np.ndarray) -> str:
    """Return a digest of the samples that each node holds, in any order. The arguments are attributes of `Batches`."""
    return digest_of(np.add.reduceat(random.keys(0, "split", samples), starts))


def form(data: Dataset) -> str:
    """Shape and classes of the samples as a line: equal for data sets that one model can be trained on."""
    names = f" ({', '.join(data.names)})" if data.names else ""
    padded = data.vocabulary and not data.train.independent  # the length may differ from batch to batch
    samples = f"texts over {data.vocabulary} tokens" if padded else f"samples of shape {list(data.shape)}"
    return f"{data.classes} {UNITS[kind_of(data.targets)]}{names}, {samples}"


@derived
def _digest(classes: int, x: Tensor, y: Tensor, clients: Tensor | None = None) -> str:
    digest = hashlib.blake2b(f"{x.dtype} {tuple(x.shape)} {y.dtype} {classes}".encode(), digest_size=_BYTES)
    for tensor in (x, y) if clients is None else (x, y, clients):
        digest.update(tensor.contiguous().numpy().data.cast("B"))
    return digest.hexdigest()
