"""The user's own `evaluate` function and `metrics`, applied to one set of samples."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sized
from contextlib import contextmanager, nullcontext, suppress
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map

from kuiper._base.scoped import assigned
from kuiper._base.score.names import is_from, name_fault
from kuiper._base.score.undefined import warn_once
from kuiper._base.signatures import signature
from kuiper.boundary.functions import EVALUATE
from kuiper.data.loader_like import LoaderLike
from kuiper.data.single_samples import keeps_tensor_labels, with_int_label
from kuiper.data.source import Batch, Source, cloned, tensors_in, to_device
from kuiper.data.targets import is_label_column
from kuiper.data.whole_batch import whole_batch
from kuiper.errors import KuiperError, SpecError
from kuiper.learner.evaluation.label_column import needs_column
from kuiper.learner.evaluation.undefined_metrics import macro_averages, named_results, undefined_binary
from kuiper.learner.user_code import own_samples
from kuiper.learner.user_code.local_data import uncollated
from kuiper.learner.user_code.results import read_result
from kuiper.learner.user_code.sample_device import explain_devices
from kuiper.tasks import Binary

_CERTAIN = 1e4  # a logit beyond those of any model
Read = Callable[[], Iterator[Batch]]


class EvaluationBatches(LoaderLike):
    """The batches that `evaluate` gets. Like a DataLoader, it can be iterated again and has a map-style `dataset`.

    Args:
        read: starts a pass over the samples, in batches of `batch_size`.
        read_on_cpu: does the same without a GPU.
    """

    def __init__(self, read: Read, dataset: Sized, batch_size: int, read_on_cpu: Read | None = None) -> None:
        self._read, self.batch_size = read, batch_size
        self._source, self._read_on_cpu = dataset, read_on_cpu

    @cached_property
    def dataset(self) -> Any:
        own = own_samples.for_evaluation(self._source) if isinstance(self._source, Source) else None
        return _Samples(self._read, self._source) if own is None else own

    def on_cpu(self) -> EvaluationBatches:
        """Return the same batches on the CPU. Reading them needs no GPU, which a DataLoader's worker could not use."""
        read = self._read_on_cpu or [to_device(batch, "cpu") for batch in self._read()].__iter__
        return EvaluationBatches(read, self._source, self.batch_size)

    def samples_per_pass(self) -> int:
        return len(self._source)

    def one_pass(self) -> Iterator[Any]:
        return (whole_batch(*cloned(batch)) for batch in self._read())

    def __len__(self) -> int:
        return -(-len(self._source) // self.batch_size)


class _Samples:
    """The samples of some batches, for a test function with its own DataLoader. The first index reads them all."""

    def __init__(self, read: Read, source: Sized) -> None:
        self._read, self._source = read, source
        self._keeps_tensors = isinstance(source, Source) and keeps_tensor_labels(source)

    @cached_property
    def _all(self) -> list[Any]:
        batches = (uncollated(whole_batch(*cloned(batch)), len(tensors_in(batch)[0])) for batch in self._read())
        samples = [sample for batch in batches for sample in batch]
        if len(samples) != len(self):
            raise SpecError("the batches cannot be split into samples", "iterate over `batches`", key=EVALUATE)
        return samples

    @cached_property
    def targets(self) -> Tensor:
        """The target of each sample. As in torchvision, changing it relabels the samples."""
        if hasattr(self._source, "targets"):
            return deepcopy(self._source.targets)
        if not all(_is_labelled(sample) and sample[1].ndim == 0 for sample in self._all):
            raise AttributeError("targets")
        return torch.stack([target for _, target in self._all]).cpu()

    def __len__(self) -> int:
        return len(self._source)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return [self[position] for position in range(len(self))[index]]
        sample = self._all[index]
        if "targets" in vars(self) and _is_labelled(sample):
            sample = sample[0], torch.as_tensor(self.targets[index]).to(sample[1])
        return sample if self._keeps_tensors else with_int_label(sample)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(self._source, name):
            raise AttributeError(f"batches.dataset has no `{name}`; index it, or load your own Dataset in `evaluate`")
        return getattr(self._source, name)  # Earlier releases passed the source itself.


def _is_labelled(sample: Any) -> bool:
    return type(sample) is tuple and len(sample) == 2 and isinstance(sample[1], Tensor)


class FunctionMetric:
    """A function `(predictions, targets)` behind the interface of torchmetrics. It is called once, on CPU tensors."""

    def __init__(self, function: Callable[..., Any], binary: Binary | None = None) -> None:
        self._function, self._binary = function, binary
        self._batches: list[Batch] = []
        # scikit-learn's functions take the targets first.
        self._swapped = next(iter(signature(function).parameters), "") == "y_true"

    def reset(self) -> None:
        self._batches = []

    def update(self, predictions: Tensor, targets: Any) -> None:
        self._batches.append(to_device((predictions, targets), "cpu"))

    def compute(self) -> Any:
        predictions, targets = (_concatenated(each) for each in zip(*self._batches, strict=True))
        if self._swapped and self._binary is not None and predictions.numel() > len(predictions):
            with suppress(ValueError):  # scikit-learn's binary metrics refuse two outputs
                return self._function(targets, predictions)
            predictions = self._binary._values(predictions)
        return self._function(targets, predictions) if self._swapped else self._function(predictions, targets)


@contextmanager
def _without_process_group() -> Iterator[None]:
    """Hide the group of `transport: collective`. One process evaluates, and torchmetrics would wait for the others."""
    has_group = torch.distributed.is_available() and torch.distributed.is_initialized()
    with assigned(torch.distributed, is_initialized=lambda: False) if has_group else nullcontext():
        yield


@dataclass(frozen=True)
class UserMetrics:
    """The user's ways to score a model.

    Attributes:
        evaluate: a function `(model, batches)` that returns a dict of numbers.
        metrics: objects with `reset`, `update` and `compute`, by name.
        probabilities: turns the task's logits into probabilities. Binary and multi-label torchmetrics need them: they
            take logits for probabilities in any batch where these all lie between 0 and 1.
        binary: the task, if it is the binary one.
        as_given: names of the metrics that state their own `zero_division`. For the others, 0 / 0 is undefined.
        samples_on_cpu: True if `evaluate` gets its batches on the CPU.
    """

    evaluate: Callable[..., Any] | None
    metrics: Mapping[str, Any]
    probabilities: Callable[[Tensor], Tensor] | None = None
    binary: Binary | None = None
    as_given: Collection[str] = ()
    samples_on_cpu: bool = False
    _last: list[Batch] = field(default_factory=list, compare=False)
    _flattens: dict[str, bool] = field(default_factory=dict, compare=False)
    """True for each metric that gets a column of labels (B, 1) as (B,)."""

    def reset(self) -> None:
        for metric in self.metrics.values():
            metric.reset()

    def update(self, predictions: Tensor, targets: Any) -> None:
        """Give every metric one batch."""
        if self.binary is not None:
            predictions, targets = self.binary.for_metrics(predictions, targets)
        self._last[:] = [(predictions, targets)]
        is_column = targets.shape[1:] == (1,) if self.binary else is_label_column(targets) and predictions.dim() <= 2
        for name in self.metrics:
            if is_column and name not in self._flattens:
                is_logit = not (self.binary and self.binary._ends_in_sigmoid)
                self._flattens[name] = not needs_column(partial(self._trial, name), predictions, targets, is_logit)
            self._update(name, predictions, targets)

    def _update(self, name: str, predictions: Tensor, targets: Any) -> None:
        metric = self.metrics[name]
        if self._flattens.get(name):
            targets = targets.flatten()
        if isinstance(targets, Tensor) and predictions.numel() == targets.numel():
            predictions = predictions.reshape_as(targets)  # (B,) and (B, 1) would broadcast to (B, B)
        given = predictions, targets
        if isinstance(metric, nn.Module):
            if self.probabilities is not None:
                probabilities = self.probabilities(predictions)
                given = probabilities, (targets > 0.5).long().reshape_as(probabilities)
            metric.to(predictions.device)
        with _blamed(name, given):
            metric.update(*cloned(given))

    @_without_process_group()
    def _trial(self, name: str, predictions: Tensor, targets: Tensor) -> list[float]:
        """Return the values of one metric for one batch, and reset it."""
        try:
            self._update(name, predictions, targets)
            return list(_numbers(name, named_results(name, self.metrics[name])).values())
        finally:
            self.metrics[name].reset()

    @_without_process_group()
    def compute(self, needed: str = "") -> dict[str, float]:
        """Return the metrics of all batches since `reset`. If only one is `needed`, others that raise are left out."""
        scores: dict[str, float] = {}
        for name, metric in self.metrics.items():
            averages = {} if name in self.as_given else macro_averages(name, metric)
            results: Mapping[Any, Any] = {}
            with leaving_out(metric, bool(needed) and not is_from(needed, name)), _blamed(name, ()):
                results = named_results(name, metric)
            if not results:
                continue
            scores |= (numbers := _numbers(f"metrics.{name}", results))
            if name not in self.as_given:
                scores |= undefined_binary(name, metric, numbers, partial(self._add_correct, name))
            for key, (average, left_out) in averages.items():
                scores[key] = average
                message = f"metrics.{name}: the macro average leaves out {left_out} classes that a test set lacks"
                warn_once(metric, name, f"{message}, because the metric is undefined for them")
            metric.reset()
        self._last.clear()
        return scores

    def _add_correct(self, name: str) -> None:
        """Give a metric two correctly predicted samples of each class, if the last batch looks like a binary one."""
        [(predictions, targets)] = self._last
        has_one_label = isinstance(targets, Tensor) and targets.numel() == len(targets)
        if has_one_label and predictions[0].numel() <= 2 and ((targets == 0) | (targets == 1)).all():
            labels = targets.new_tensor([0, 0, 1, 1]).reshape(4, *targets.shape[1:])
            outputs = predictions.new_tensor([[1, -1], [1, -1], [-1, 1], [-1, 1]])[:, -predictions[0].numel() :]
            outputs = outputs.clamp(min=0) if self.binary and self.binary._ends_in_sigmoid else outputs * _CERTAIN
            self._update(name, outputs.reshape(4, *predictions.shape[1:]), labels)

    @_without_process_group()
    def evaluated(self, module: nn.Module, batches: EvaluationBatches) -> dict[str, float]:
        """Call `evaluate`. It may change the module, so the caller provides a sandbox."""
        if self.evaluate is None:
            return {}
        try:
            result = self.evaluate(module, batches.on_cpu() if self.samples_on_cpu else batches)
        except Exception as error:
            explain_devices(error, module, self.samples_on_cpu)
            raise
        return _numbers(EVALUATE, read_result(EVALUATE, result, module))


def _numbers(key: str, result: Mapping[Any, Any]) -> dict[str, float]:
    numbers = {}
    for name, value in result.items():
        if fault := name_fault(name):
            raise SpecError(f"returns the name {name!r}, and {fault}", "choose another name", key=key)
        try:
            numbers[name] = float(value.item() if hasattr(value, "item") else value)
        except (TypeError, ValueError, RuntimeError) as error:
            found = f"shape {list(value.shape)}" if hasattr(value, "shape") else f"{value!r:.80}"
            raise SpecError(
                f"returns {found} as {name}, which is not one number",
                "return one number per name; for a score per class, take an average such as `average: macro`",
                key=key,
            ) from error
    return numbers


@contextmanager
def leaving_out(function: object, is_optional: bool) -> Iterator[None]:
    """Turn the error of a secondary metric at one client into a warning, such as that of an AUC with one class."""
    try:
        yield
    except Exception as error:
        if not is_optional:
            raise
        reason = error.message if isinstance(error, KuiperError) else f"{type(error).__name__}: {error}"
        warn_once(function, "raised", f"scores: means leave out the clients at which a metric raises; {reason}")


@contextmanager
def _blamed(name: str, arguments: Any) -> Iterator[None]:
    try:
        yield
    except KuiperError:
        raise
    except Exception as error:
        shapes = " and ".join(f"{each.dtype} {list(each.shape)}" for each in tensors_in(arguments))
        raise SpecError(
            f"raised {type(error).__name__}{shapes and f' for {shapes}'}: {error}",
            "a metric gets the model's outputs, such as logits, and the targets; for other inputs write `evaluate`",
            key=f"metrics.{name}",
        ) from error


def _concatenated(batches: tuple[Any, ...]) -> Any:
    """Join batches of one structure. Tensors that differ in more than their length stay a list, one per batch."""

    def joined(*parts: Any) -> Any:
        alike = all(isinstance(part, Tensor) and part.dim() and part.shape[1:] == parts[0].shape[1:] for part in parts)
        return torch.cat(parts) if alike else list(parts)

    return tree_map(joined, *batches)
