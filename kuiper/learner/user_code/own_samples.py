"""`local_data` as a Subset of the user's Dataset."""

import sys
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any

import numpy as np
from torch.utils.data import Subset

from kuiper.data import Dataset, Source
from kuiper.data.known_images import TransformedImages, read_images
from kuiper.data.own_dataset import Located, in_part, locate
from kuiper.data.silos import ClientData
from kuiper.data.source import probe_indices
from kuiper.data.torch_source import per_sample
from kuiper.learner.batches import Batches
from kuiper.learner.user_code import dataset_edits, local_data


class OwnSamples(Subset[Any]):
    """A Subset that counts its reads, and has `targets`. Each call gets a new one."""

    def __init__(self, samples: Located) -> None:
        super().__init__(samples.dataset, samples.indices.tolist())
        self._part, self._labels, self.was_read = samples.part, samples.labels, False
        self._given_targets: Any = None
        self._known = self.dataset if samples.own.has_known_images else None  # A call may replace `dataset`.
        dataset_edits.watch(samples)

    @cached_property
    def targets(self) -> Any:
        """The target of each sample, in the type of the Dataset's `targets`."""
        if (targets := self._true_targets()) is None:
            raise AttributeError("`targets` needs one label per sample; read the targets from the samples instead")
        local_data.MAYBE_EDITED.add(self)
        self._given_targets = targets
        return local_data.like_targets(self.dataset, targets.copy())

    def _true_targets(self) -> Any:
        every = self._labels
        if every is None:
            every = per_sample(self.dataset, lambda each: getattr(each, "targets", None))
        return None if every is None else every[self.indices]

    def __setattr__(self, name: str, value: Any) -> None:
        if name in ("targets", *local_data.TRANSFORMS):
            local_data.MAYBE_EDITED.add(self)
        super().__setattr__(name, value)

    def edited(self) -> list[str]:
        """Return the attributes that a call has changed, although the samples ignore them."""
        names = [name for name in local_data.TRANSFORMS if vars(self).get(name) is not None]
        if "targets" in vars(self):
            expected = self._true_targets() if self._given_targets is None else self._given_targets
            if not np.array_equal(self.targets, expected):
                names.append("targets")
        return names

    def __getitem__(self, index: Any) -> Any:
        sample = self._transformed(index) or super().__getitem__(index)
        self._count(len(self.indices[index]) if isinstance(index, slice) else len(index) if type(index) is list else 1)
        return sample

    def __getitems__(self, indices: list[int]) -> list[Any]:
        is_known = self._known is self.dataset and len(indices) > 1
        samples = read_images(self.dataset, [self.indices[index] for index in indices]) if is_known else []
        samples = samples or super().__getitems__(indices)
        self._count(len(indices))
        return samples

    def _transformed(self, index: Any) -> Any:
        """Return a sample from the set's transformed images, or None where the Dataset has to make it."""
        if self._known is not self.dataset or not isinstance(index, int | np.integer):
            return None
        images = local_data.read_at_once(self, len(self), lambda: TransformedImages(self.dataset, self.indices))
        return images and images.get(self.indices[int(index)])

    def _count(self, samples: int) -> None:
        vars(self)["was_read"] = True
        for count in local_data.ON_READ:
            count(samples, len(self))

    def stored_name(self, source: Source) -> tuple[Any, ...] | None:
        """Return the arguments with which `restored` makes this Subset again; None if it cannot."""
        public = {name for name in vars(self) if not name.startswith("_")}
        if public - {"dataset", "indices", "targets", "was_read"}:
            return None
        if self.dataset is not in_part(source, self._part, np.arange(0)).dataset:  # It is a copy.
            return None
        return self._part, tuple(map(int, self.indices))

    @classmethod
    def restored(cls, source: Source, part: int | None, indices: Sequence[int]) -> OwnSamples:
        return cls(in_part(source, part, np.array(indices, np.int64)))


def of_node(batches: Batches, node: int, step: int) -> Any:
    """Return a node's `local_data`. If an attack or `label_noise` changes its samples, they are not the user's own."""
    client, adversary = None if batches.clients is None else int(batches.clients[node]), batches.adversary
    samples = locate(batches.data.train, batches.shard(node), client)
    is_attacked = adversary.acts_on in ("labels", "inputs", "samples") and node in adversary.byzantine
    if samples is None or is_attacked or batches.label_noise.get(node):
        return local_data.of_node(batches, node, step)
    return OwnSamples(_shortened(samples))


def stand_ins(data: Dataset, nodes: int, by_client: bool, otherwise: Callable[[], Any]) -> Callable[[], Any]:
    """Return a function that gives the `local_data` of trial calls, with at most an equal share of the samples.

    Args:
        by_client: True to take samples of the largest client, which may have a Dataset of its own.
        otherwise: the function to return if the job has no such Dataset, or not in every process.
    """
    if isinstance(data, ClientData) or locate(data.train, np.arange(1)) is None:
        return otherwise
    indices, client = data.trainable, None
    share = -(-len(indices) // nodes)
    if by_client and data.train_clients is not None:
        clients = data.train_clients.cpu().numpy()[indices]
        client = int(np.bincount(clients[clients >= 0]).argmax())
        indices = indices[clients == client]
    samples = locate(data.train, indices, client)
    assert samples is not None
    return lambda: OwnSamples(_shortened(samples, share))


def _shortened(samples: Located, most: int = sys.maxsize) -> Located:
    return samples._replace(indices=samples.indices[probe_indices(len(samples.indices), min(most, local_data.limit()))])


def for_evaluation(source: Source) -> Any:
    """Return the user's Dataset if a source is all of it, or else a Subset of it; None without `own_samples`."""
    if (samples := locate(source, np.arange(len(source)))) is None:
        return None
    is_concatenated = samples.own.is_per_client and samples.part is None
    if is_concatenated or not np.array_equal(samples.indices, np.arange(len(samples.dataset))):
        return OwnSamples(samples)
    dataset_edits.watch(samples)
    return samples.dataset
