"""Checks during training that real calls behave as the trial calls did."""

from collections.abc import Collection, Mapping
from functools import partial

import torch
from torch import Tensor, nn

from kuiper._base.tensors import is_persistent, owner, same_values
from kuiper.errors import JobFailed

_SAMPLED = 16
"""Values of each frozen parameter that are compared at every check."""
_THOROUGH_EVERY = 64
"""Checks between two that read all values."""
SAMPLE_EVERY = 13
"""A prime, so that the sampled calls are not always those of the same node."""
_COMPARED_AS_BYTES = 1 << 16  # up to this size, two copies and a memcmp are faster than a comparison of arrays
_ROUNDING = 1e-4
"""The part of the weights' norm by which a step may miss them when it restores them."""
_UNFREEZE = "construct the model with `requires_grad` on for it, and turn that off in steps where it must not train"
_INTEGERS = {1: torch.uint8, 2: torch.int16, 4: torch.int32, 8: torch.int64}


def is_sampled(call: int) -> bool:
    """Return True for the calls, counted from 1, after which a check runs that is too slow for every call."""
    return call <= SAMPLE_EVERY or call % SAMPLE_EVERY == 1


class WeightGuard:
    """Detects a `train_step` that has moved the weights, which its gradient cannot carry.

    Attributes:
        found_same_bits: True if the last call has shown that the weights need not be restored.
    """

    def __init__(self) -> None:
        self._calls, self.found_same_bits, self._before = 0, False, b""

    def has_moved(self, weights: Tensor, before: Tensor, as_last_time: bool = False) -> bool:
        """Return True if weights (d,) differ from those before by more than rounding. On a GPU, calls are sampled.

        Args:
            as_last_time: True if `before` has the values that it had in the last call.
        """
        self._calls += 1
        is_small = weights.is_cpu and weights.nbytes <= _COMPARED_AS_BYTES
        if is_small and not as_last_time:
            self._before = before.numpy().tobytes()
        self.found_same_bits = is_small and weights.numpy().tobytes() == self._before
        if self.found_same_bits:
            return False
        if (weights.numpy() == before.numpy()).all() if weights.is_cpu else not is_sampled(self._calls):
            return False
        return bool(torch.dist(weights, before) > _ROUNDING * before.norm())


class FrozenChanged(JobFailed):
    """Training has changed the frozen tensor with the name `tensor`, or has given it a gradient."""

    def __init__(self, message: str, remedy: str = "", *, key: str = "model", tensor: str = "") -> None:
        super().__init__(message, remedy, key=key)
        self.tensor = tensor


class FrozenGuard:
    """Detects gradients of frozen parameters, which would be lost, and changes, which would leak between nodes.

    Args:
        by_value: True to compare values too, which also finds writes through `.data`.
    """

    def __init__(self, module: nn.Module, frozen: Mapping[str, Tensor], by_value: bool) -> None:
        watched = {name: each for name, each in frozen.items() if is_persistent(module, name)}  # others are caches
        self._watched = [(name, *owner(module, name), each, each._version) for name, each in watched.items()]
        self._parameters = {name: each for name, each in watched.items() if isinstance(each, nn.Parameter)}
        buffers = {name: each for name, each in watched.items() if name not in self._parameters}
        self._values = {name: each.clone() for name, each in buffers.items()} if by_value else {}
        self._on_gpu: dict[tuple[torch.device, torch.dtype], list[Tensor]] = {}
        for each in (buffers[name] for name in self._values):
            if not each.is_cpu and each.layout is torch.strided:
                self._on_gpu.setdefault((each.device, each.dtype), []).append(each)
        self._joined = [_joined(tensors) for tensors in self._on_gpu.values()]
        self._checksums = _Checksums(self._parameters if by_value else {})
        self._with_gradient: list[str] = []
        for name, parameter in self._parameters.items():
            if parameter.is_floating_point():  # The hook outlasts `requires_grad`, and costs nothing until it runs.
                parameter.requires_grad_().register_post_accumulate_grad_hook(partial(_note, name, self._with_gradient))
                parameter.requires_grad_(False)

    def check(self) -> None:
        """Raise JobFailed if one of the tensors has changed or received a gradient."""
        for name in self._with_gradient:
            raise FrozenChanged(
                f"{name} got a gradient, although it was frozen when the job was built", _UNFREEZE, tensor=name
            )
        if name := self._written() or self._checksums.changed(thoroughly=False):
            raise self._changed(name)

    def check_all_values(self) -> None:
        """Raise JobFailed if any value of a frozen parameter has changed. Most calls of `check` read only a few."""
        if name := self._checksums.changed(thoroughly=True):
            raise self._changed(name)

    def accept_rewrites(self, verified: Collection[str] = ()) -> None:
        """Judge the writes so far only by their values, since `load_state_dict` writes to every tensor.

        Args:
            verified: the tensors whose values another guard has checked.
        """
        rewritten = False
        for index, (name, layer, attribute, tensor, version) in enumerate(self._watched):
            if tensor._version != version and (name in self._values or name in self._checksums or name in verified):
                self._watched[index] = name, layer, attribute, tensor, tensor._version
                rewritten = True
        if rewritten:
            self.check_all_values()

    def _changed(self, name: str) -> JobFailed:
        remedy = f"write `running_buffers: [{name}]`, so that it is kept for each node"
        return FrozenChanged(
            f"{name} has changed, although it stayed constant when the job was built",
            f"{_UNFREEZE}; if it changes without gradients, {remedy}" if name in self._parameters else remedy,
            tensor=name,
        )

    def _written(self) -> str:
        # Each comparison waits for the GPU, so its buffers are compared together first.
        are_same = all(map(same_values, map(_joined, self._on_gpu.values()), self._joined))
        for name, layer, attribute, tensor, version in self._watched:
            written = getattr(layer, attribute) is not tensor or tensor._version != version
            is_open = name in self._values and (tensor.is_cpu or tensor.layout is not torch.strided or not are_same)
            if written or (is_open and not same_values(tensor, self._values[name])):
                return name
        return ""


def _joined(tensors: list[Tensor]) -> Tensor:
    return torch.cat([each.detach().flatten() for each in tensors])


def _note(name: str, names: list[str], parameter: Tensor) -> None:
    names.append(name)


class _Checksums:
    """Finds changes to tensors that may be too large to copy, or to read in every step."""

    def __init__(self, tensors: Mapping[str, Tensor]) -> None:
        dense = {name: each for name, each in tensors.items() if each.layout is torch.strided and not each.is_quantized}
        self._tensors = {name: each for name, each in dense.items() if each.element_size() in _INTEGERS}
        self._checks = 0
        if self._tensors:
            self._sums = self._summed()
            self._take_samples()

    def __contains__(self, name: str) -> bool:
        return name in self._tensors

    def changed(self, thoroughly: bool) -> str:
        """Return the name of a tensor that has changed, or ""."""
        if not self._tensors:
            return ""
        self._checks += 1
        moved = self._addresses != [each.data_ptr() for each in self._tensors.values()]
        differs = not torch.equal(torch.cat(self._views), self._samples)
        if not (thoroughly or moved or differs or self._checks % _THOROUGH_EVERY == 0):
            return ""
        found = zip(self._tensors, self._summed(), self._sums, strict=True)
        changed = [name for name, now, before in found if now != before]
        if differs and not moved:  # A permutation of values keeps their sum.
            sizes = [len(view) for view in self._views]
            sampled = zip(self._tensors, self._views, self._samples.split(sizes), strict=True)
            changed += [name for name, now, before in sampled if (now != before).any()]
        self._take_samples()
        return changed[0] if changed else ""

    def _take_samples(self) -> None:
        self._addresses = [each.data_ptr() for each in self._tensors.values()]
        flat = (bits.view(-1) if bits.is_contiguous() else bits.new_zeros(1) for bits in self._bits())
        self._views = [each[:: len(each) // _SAMPLED | 1] for each in flat]
        self._samples = torch.cat(self._views)

    def _summed(self) -> list[int]:
        """Return the sum of each tensor's bit patterns, which overflows but does not depend on rounding."""
        sums: list[int] = torch.stack([bits.sum(dtype=bits.dtype) for bits in self._bits()]).tolist()
        return sums

    def _bits(self) -> list[Tensor]:
        return [each.detach().view(_INTEGERS[each.element_size()]) for each in self._tensors.values()]
