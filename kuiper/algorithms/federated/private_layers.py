"""Methods in which some layers stay on their client: FedPer, FedBN, and training alone."""

import re
from collections.abc import Collection, Mapping
from fnmatch import fnmatchcase
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn.modules.batchnorm import _BatchNorm

from kuiper._base.tensors import owner
from kuiper.algorithms.federated.fedavg import FedAvg
from kuiper.algorithms.parts import JobParts
from kuiper.errors import SpecError
from kuiper.learner.module.tensors import batch_norm_statistics
from kuiper.learner.personal import ALL
from kuiper.link import Gathered


class FedPer(FedAvg):
    """Average the base layers. Each client trains and keeps its own head (Arivazhagan et al. 2019).

    A private layer also keeps its running tensors, such as BatchNorm statistics.

    Args:
        private_layers: the head is this many of the last trainable layers that a forward pass calls.
        head: names of submodules or parameters, or patterns such as `*.bias`, in place of `private_layers`.
    """

    def __init__(self, job: JobParts, *, private_layers: int = 1, head: Collection[str] = (), **base: Any) -> None:
        super().__init__(job, **base)

    @staticmethod
    def private_tensors(module: nn.Module, options: Mapping[str, Any]) -> Collection[str]:
        trainable, running = _trainable(module), options.get("_running_", ())
        if options.get("_shares_statistics_"):  # Earlier runs kept only the vectors of spectral normalisation.
            running = [name for name in running if _plain_name(module, name) != name]
        plain = {name: _plain_name(module, name) for name in (*trainable, *running)}
        layer_of = {name: plain[name].rpartition(".")[0] for name in plain}
        layers = _in_call_order(list(dict.fromkeys(layer_of[name] for name in trainable)), options["_calls_"])
        if not options["head"]:
            last = layers[::-1][: options["private_layers"]]
            return [name for name, layer in layer_of.items() if layer in last]
        found = {
            part: [name for name in plain if _matches(name, str(part)) or _matches(plain[name], str(part))]
            for part in options["head"]
        }
        if unknown := [part for part, names in found.items() if not names]:
            raise SpecError(
                f"the model has no layer {unknown[0]!r} with trainable parameters",
                f"choose among {', '.join(map(repr, layers))}",
                key="algorithm.head",
            )
        return list(dict.fromkeys(name for names in found.values() for name in names))


class FedBN(FedAvg):
    """Each client keeps the scale, shift and running statistics of its BatchNorm layers (Li et al. 2021)."""

    def __init__(self, job: JobParts, **base: Any) -> None:
        super().__init__(job, **base)
        if self.records and not job.learner.private:
            job.recorder.log.warning("fedbn: the model has no BatchNorm layer that trains, so this is fedavg")

    @staticmethod
    def private_tensors(module: nn.Module, options: Mapping[str, Any]) -> Collection[str]:
        affine = [name for name in _trainable(module) if isinstance(owner(module, name)[0], _BatchNorm)]
        return [*affine, *batch_norm_statistics(module, kept=True)]


class LocalOnly(FedAvg):
    """The baseline of personalisation: selected clients continue to train their own models, and share nothing."""

    @staticmethod
    def private_tensors(module: nn.Module, options: Mapping[str, Any]) -> Collection[str]:
        return [ALL]

    def mean_update(self, step: int, updates: Gathered, weights: np.ndarray) -> torch.Tensor:
        return self.job.theta


def _matches(name: str, part: str) -> bool:
    """Return True if a name or pattern selects a tensor, or a module that contains it."""
    return f"{name}.".startswith(f"{part}.") or fnmatchcase(f"{name}.", f"{part}.*")


def _in_call_order(layers: list[str], calls: list[str]) -> list[str]:
    """Sort layers by their last call. One that is never called takes the place of its nearest called parent."""
    last = {name: index for index, name in enumerate(calls)}

    def position(name: str) -> int:
        return last[name] if name in last else position(name.rpartition(".")[0]) if name else 0

    return sorted(layers, key=position)


def _plain_name(module: nn.Module, name: str) -> str:
    """Return `fc.weight` for the tensors that it is computed from, such as `fc.parametrizations.weight.original0`."""
    if found := re.match(r"(|.*?\.)parametrizations\.(\w+)\.", name):
        return found[1] + found[2]
    layer, attribute = owner(module, name)
    found = re.fullmatch(r"(\w+)_(g|v|u|orig)", attribute)  # The older API sets the weight in a hook.
    return name.rpartition("_")[0] if found and isinstance(vars(layer).get(found[1]), torch.Tensor) else name


def _trainable(module: nn.Module) -> list[str]:
    return [name for name, each in module.named_parameters() if each.requires_grad]
