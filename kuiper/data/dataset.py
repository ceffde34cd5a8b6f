"""The value of every dataset function: training and test samples, checked once."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from functools import cached_property
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.augment import check_names
from kuiper.data.kept import derived
from kuiper.data.source import Batch, Source, TensorSource, probe_indices, shapes_in, tensors_in
from kuiper.data.targets import KINDS, kind_of
from kuiper.errors import SpecError

IGNORED = -100
"""The target of a position that does not count, as in PyTorch and Hugging Face's datasets."""
_LOOKED_AT = 100  # samples that tell what the targets are


@dataclass(frozen=True)
class Dataset:
    """Samples with their targets, normalised and ready to be indexed.

    Read samples through `train`, `test` and `validation`. The constructor takes tensors in memory. In a dataset made
    by `from_sources`, each `_x` attribute is a `Source` and each `_y` attribute is its `labels`, which may be None.

    Attributes:
        train_x: float32 (N, features) for tables, (N, channels, height, width) for images, or int64 (N, length)
            for tokens.
        train_y: int64 (N,), classes; int64 (N, length), a token for each input token, or `IGNORED`; float32 (N, tags),
            ones and zeros; or float32 (N, k), numbers.
        test_x: (M, ...), samples of the same shape and dtype.
        test_y: (M, ...), as train_y.
        classes: outputs that a model needs: classes or tokens, at least 2; tags or numbers, at least 1.
        augment: augmentations of each training batch, in order (`kuiper.data.augment`).
        names: of the classes, in their order; () where they are only numbered.
        validation_x, validation_y: as the test set; None where nothing is held out (`kuiper.data.hold_out`).
        tokens: of the vocabulary of the inputs; 0 where it is that of the targets, or the inputs are no tokens.
        masked: part of the tokens that each training batch hides, of which the targets are then left; 0 for none
            (`kuiper.data.masking`).
        train_clients: int64 (N,), the client that each training sample came from, numbered from 0; None where a data
            set has no clients of its own. The partition `natural` gives each node one client.
        test_clients: int64 (M,), the client that each test sample came from, numbered as in train_clients, -1 for one
            without training samples; None where that is not known.
        train_names: (N,) text, names of the training samples, by which a `client_map` finds them; None without names.
        encode: tokenizes a list of texts as inputs of this dataset; None where it has no tokenizer.
        held_out: for each node, indices of the training samples that it holds out (`kuiper.data.client_holdout`).
        train_weights: (N,) float64, in proportion to which a node draws the samples of its shard, with replacement.
            A node whose weights are all NaN goes through its shard in epochs, as all nodes do with None.
        _preprocessing: what turns raw samples into these inputs, as JSON values (`kuiper.data.preprocessing`).
        _test_shards: for each node, indices of the test samples that it is scored on (`kuiper.data.client_test`).
        _train_holders: sparse (N, clients), how often each client holds a sample, if a client map lists samples more
            than once. `train_clients` then has one of the holders.
        _black: (channels, 1, 1), the normalized value of black, if an augmentation needs it.
        _train_order: (N,) the position of each sample in the last group that lists it (`kuiper.data.groups`).
        _validation_owners: int64 (2, P), pairs of a validation sample and a client that it belongs to, numbered as in
            train_clients; None where that is not known.
        _train_as_test: see `train_as_test`; None where that is `train`.
        _validation_indices: the positions in the training set of the samples that `hold_out` has taken from it.

    Raises:
        SpecError: a tensor has the wrong dtype, shape or length, holds a value that is not finite or
            a class or token out of range, or `augment` does not fit.
    """

    train_x: Any
    train_y: Any
    test_x: Any
    test_y: Any
    classes: int
    augment: tuple[Any, ...] = ()
    names: tuple[str, ...] = ()
    validation_x: Any = None
    validation_y: Tensor | None = None
    tokens: int = 0
    masked: float = 0.0
    train_clients: Tensor | None = None
    test_clients: Tensor | None = None
    train_names: np.ndarray | None = None
    encode: Callable[[list[str]], Any] | None = None
    held_out: Sequence[np.ndarray] | None = None
    train_weights: np.ndarray | None = None
    _preprocessing: Mapping[str, Any] | None = None
    _test_shards: Sequence[np.ndarray] | None = None
    _train_holders: Any = None
    _black: Tensor | None = None
    _train_order: np.ndarray | None = None
    _validation_owners: np.ndarray | None = None
    _train_as_test: Source | None = None
    _validation_indices: Sequence[int] | np.ndarray = ()

    @classmethod
    def from_sources(
        cls, train: Source, test: Source, classes: int, validation: Source | None = None, **attributes: Any
    ) -> Dataset:
        """Return a dataset that is read batch by batch. `attributes` are further arguments of the constructor."""
        if validation is not None:
            attributes |= {"validation_x": validation, "validation_y": validation.labels}
        return cls(train, train.labels, test, test.labels, classes, **attributes)

    def __post_init__(self) -> None:
        if self.in_memory:
            self._check_tensors()
        else:
            for name, source in (("train", self.train), ("test", self.test)):
                if not len(source):
                    raise SpecError(f"the {name} set is empty", "give it at least one sample", key="dataset")
                if source.labels is not None and len(source.labels) != len(source):
                    raise SpecError(
                        f"{name}_y is of length {len(source.labels)} beside {len(source)} samples",
                        "give one label per sample",
                        key="dataset",
                    )
                if source.labels is not None:  # negative labels are for the task to judge
                    _check_range(f"labels of {name}_y", source.labels.clamp(min=0), self.classes, "classes")
        if self.augment:
            check_names(self.augment, self.shape)

    def _check_tensors(self) -> None:
        for name, x, y in (("train", self.train_x, self.train_y), ("test", self.test_x, self.test_y)):
            _check_inputs(name, x, self.vocabulary)
            _check_targets(name, x, y, self.classes)
        if self.train_x.dtype != self.test_x.dtype or kind_of(self.train_y) != kind_of(self.test_y):
            raise SpecError(
                "training and test set are of different kinds", "prepare both in the same way", key="dataset"
            )
        if self.train_x.shape[1:] != self.test_x.shape[1:]:
            raise SpecError(
                f"training samples have shape {tuple(self.train_x.shape[1:])}, "
                f"test samples {tuple(self.test_x.shape[1:])}",
                "prepare both sets in the same way",
                key="dataset",
            )

    @property
    def in_memory(self) -> bool:
        """True if the samples are tensors in memory."""
        return not isinstance(self.train_x, Source)

    @property
    def train(self) -> Source:
        """The training samples."""
        return _source(self.train_x, self.train_y)

    @property
    def train_as_test(self) -> Source:
        """The training samples as they are scored: with the transforms of the test set."""
        return self.train if self._train_as_test is None else self._train_as_test

    @property
    def test(self) -> Source:
        """The test samples."""
        return _source(self.test_x, self.test_y)

    @property
    def validation(self) -> Source | None:
        """The validation samples, if any."""
        return None if self.validation_x is None else _source(self.validation_x, self.validation_y)

    @cached_property
    def example(self) -> Batch:
        """Inputs and targets of the first two training samples."""
        return self.train.take(np.arange(min(2, len(self.train))))

    def _first_batch(self, size: int) -> Batch:
        """Return a batch of the first training samples, which are repeated if there are too few."""
        return self.train.take(np.arange(size) % len(self.train))

    @cached_property
    def _shapes_vary(self) -> bool:
        return len({shapes_in(self.train.take(index[None])) for index in probe_indices(len(self.train))}) > 1

    @property
    def targets(self) -> Any:
        """Training targets that show their kind and shape: all if they are in memory, else those of `example`."""
        return self.example[1] if self.train_y is None else self.train_y

    @property
    def shape(self) -> tuple[int, ...]:
        """The shape of one sample, such as (channels, height, width); of nested inputs, that of the first tensor."""
        return next((tuple(tensor.shape[1:]) for tensor in tensors_in(self.example[0])), ())

    @property
    def sample_values(self) -> int:
        """Number of values in the inputs of one sample of `example`."""
        return max(1, sum(tensor.numel() for tensor in tensors_in(self.example[0])) // min(2, len(self.train)))

    @property
    def vocabulary(self) -> int:
        """Number of tokens that inputs can have; 0 where inputs are no tokens."""
        if not self.in_memory:
            return self.tokens
        return 0 if self.train_x.is_floating_point() else self.tokens or self.classes

    @property
    def next_token(self) -> bool:
        """True if the target of each token is the one behind it: then a model must not look ahead."""
        if kind_of(self.targets) != "tokens" or self.targets.shape[1:] != self.shape:
            return False
        nested, targets = self.train.take(np.arange(min(_LOOKED_AT, len(self.train))))
        inputs = tensors_in(nested)[0]
        if inputs.shape != targets.shape:
            return False
        counted = targets[:, :-1] != IGNORED
        return bool(counted.any() and (targets[:, :-1] == inputs[:, 1:])[counted].all())

    @property
    def labels(self) -> Tensor:
        """The class (N,) int64 of each training sample; all 0 where targets are no classes."""
        labels = self.train.labels
        return torch.zeros(len(self.train), dtype=torch.int64) if labels is None else labels

    @property
    def trainable(self) -> np.ndarray:
        """Indices of the training samples that no node holds out, ascending."""
        every = np.arange(len(self.train))
        return every if self.held_out is None else np.delete(every, np.concatenate(self.held_out))

    @property
    def on_host(self) -> Dataset:
        """This dataset, or else a copy on the CPU, which is made once."""
        return self._copy_on_host if self.in_memory and not self.train_x.is_cpu else self

    @cached_property
    def _copy_on_host(self) -> Dataset:
        return self.to("cpu")

    def to(self, device: torch.device | str) -> Dataset:
        """The same samples on another device; samples already there are not copied."""
        values = ((one.name, getattr(self, one.name)) for one in fields(self))
        moved: dict[str, Any] = {name: value.to(device) for name, value in values if isinstance(value, Tensor)}
        return replace(self, **moved)


def _source(x: Any, y: Any) -> Source:
    return x if isinstance(x, Source) else TensorSource(x, y)


@derived
def _check_inputs(name: str, x: Tensor, vocabulary: int) -> None:
    tokens = x.dtype == torch.int64 and x.ndim == 2
    if not tokens and (x.dtype != torch.float32 or x.ndim not in (2, 4)):
        raise SpecError(
            f"{name}_x is {x.dtype} of shape {tuple(x.shape)}",
            "make it float32, (N, features) for tables or (N, channels, height, width) for images; "
            "or int64 (N, length) for tokens",
            key="dataset",
        )
    if x.numel() == 0:
        raise SpecError(f"the {name} set is empty", "give it at least one sample", key="dataset")
    if tokens:
        _check_range(f"tokens of {name}_x", x, vocabulary, "tokens")
    # One pass without a mask of the set's size: a NaN or an infinity survives any sum. Only a float32 sum can overflow;
    # it takes a tenth of the time.
    elif not (x.sum().isfinite() or x.sum(dtype=torch.float64).isfinite()):
        raise SpecError(f"{name}_x has values that are not finite", "clean the data first", key="dataset")


def _check_targets(name: str, x: Tensor, y: Tensor, classes: int) -> None:
    kind = kind_of(y)
    dtype = torch.float32 if kind == "numbers" else torch.int64
    shapes = {"classes": x.shape[:1], "numbers": (len(x), classes), "tokens": x.shape}
    if y.dtype != dtype or y.shape != shapes[kind]:
        raise SpecError(
            f"{name}_y is {y.dtype} of shape {tuple(y.shape)} beside {len(x)} samples of shape "
            f"{tuple(x.shape[1:])}, classes is {classes}",
            f"make it {'; or '.join(KINDS[each] for each in shapes)}, k = classes",
            key="dataset",
        )
    if classes < (1 if kind == "numbers" else 2):
        raise SpecError(f"classes is {classes}, at least 2 are needed", key="dataset")
    if kind == "numbers":
        if not y.sum(dtype=torch.float64).isfinite():
            raise SpecError(f"{name}_y has values that are not finite", "clean the data first", key="dataset")
        return
    counted = y[y != IGNORED] if kind == "tokens" else y
    if not len(counted):
        raise SpecError(f"no position of {name}_y counts", f"let some tokens be other than {IGNORED}", key="dataset")
    _check_range(f"labels of {name}_y", counted, classes, "classes")


def _check_range(name: str, values: Tensor, count: int, unit: str) -> None:
    low, high = int(values.min()), int(values.max())
    if not 0 <= low <= high < count:
        raise SpecError(
            f"{name} span [{low}, {high}], {unit} is {count}", f"number the {unit} from 0 to {unit} - 1", key="dataset"
        )
