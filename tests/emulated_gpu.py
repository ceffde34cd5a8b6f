"""An emulated GPU: values are computed on the CPU, under CUDA's rules about devices.

A tensor is on the GPU if its storage is marked, so its views are too. Moving a tensor copies it. The rules also hold
inside gradient hooks. A layer's weights must be aligned, and `counted` counts the calls that would wait for the GPU.
Of CUDA's rounding, TF32 in matrix products and truncating division are emulated, and `unordered_convolutions` makes
gradients nondeterministic. Its kernels and random numbers are not emulated, and all streams run at once.
"""

import random
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch
from torch import Tensor
from torch._C import _functorch
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_map_only

PROPERTIES = {"device": torch.device("cuda", 0), "is_cpu": False, "is_cuda": True}
UNCHECKED = {"__set__", "_parse_to", "device", "_has_compatible_shallow_copy_type", "copy_", "view_as", "expand_as"}
NEED_HOST_MEMORY = {"numpy", "__array__"}
TAKE_NO_CPU_SCALARS = {"stack", "cat"}
TAKE_NO_INTEGERS = {"matmul", "__matmul__", "mm", "bmm", "mv", "dot", "addmm"}
UNINITIALISED = {"empty", "empty_like", "new_empty"}
READS = {"tolist", "item", "__bool__", "__int__", "__float__", "__index__"}
LAUNCHES = {"sort": 4, "nonzero": 3, "empty": 0, "empty_like": 0, "new_empty": 0, "_unsafe_view": 0, "_local_scalar_dense": 0}
"""Kernels of the operators that do not launch one. CUDA's sort of short slices also makes indices and copies twice."""
PRODUCTS = {"mm", "bmm", "addmm", "baddbmm"}
WAITS = READS | {"equal", "allclose", "nonzero", "argwhere", "masked_select", "unique", "unique_consecutive", "bincount"}
"""Calls whose result, or the shape of it, the host has to read."""
RECURRENT = {"lstm", "gru", "rnn_tanh", "rnn_relu"}
LAYERS = RECURRENT | {"batch_norm", "instance_norm", "group_norm", "layer_norm", "linear", "embedding", "conv1d", "conv2d", "conv3d"}
"""Their tensors after the input must be aligned. cuDNN's BatchNorm is the one that is known to fault otherwise."""
ALIGNMENT = 16
IN_TF32 = {"matmul", "__matmul__", "mm", "bmm", "linear"}
_thread = threading.local()


class DeviceError(AssertionError):
    """A call that CUDA refuses; no RuntimeError, which the code under test may catch."""


def _unwrapped(tensor: Tensor) -> Tensor:
    while _functorch.is_functorch_wrapped_tensor(tensor):
        tensor = _functorch.get_unwrapped(tensor)
    return tensor


def _storage(tensor: Tensor) -> torch.UntypedStorage:
    return _unwrapped(tensor).untyped_storage()


def _on_gpu(tensor: Tensor) -> bool:
    return hasattr(_storage(tensor), "on_gpu")


def _is_pinned(value: Any) -> bool:
    return isinstance(value, Tensor) and hasattr(_storage(value), "pinned")


def _wait(name: str) -> None:
    for usage in getattr(_thread, "usages", ()):
        usage.waits[name] += 1


def _copy(name: str, source: Any, to_gpu: bool, non_blocking: bool) -> None:
    """Count a copy between the devices as a wait, unless it goes from pinned memory to the GPU without blocking."""
    from_gpu = isinstance(source, Tensor) and _on_gpu(source)
    if from_gpu != to_gpu and not (non_blocking and _is_pinned(source)):
        _wait(name)


def _tensors(values: Iterable[Any]) -> Iterator[Tensor]:
    for value in values:
        if isinstance(value, Tensor):
            yield value
        elif isinstance(value, (list, tuple)):
            yield from _tensors(value)


def _check(name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    """Raise DeviceError where CUDA refuses a call that has a tensor on the GPU."""
    if name in NEED_HOST_MEMORY:
        raise DeviceError(f"{name} of a tensor on the GPU")
    if name in ("__getitem__", "__setitem__"):
        indexed, index, *value = args
        if not _on_gpu(indexed) and any(_on_gpu(one) and one.dim() for one in _tensors([index])):
            raise DeviceError("a tensor on the CPU with an index on the GPU")
        scatters = any(np.ndim(one) for one in (index if isinstance(index, tuple) else [index]))
        if scatters and any(one.dim() and _on_gpu(one) != _on_gpu(indexed) for one in _tensors(value)):
            raise DeviceError("index_put of values on another device")
        for one in (index if isinstance(index, tuple) else [index]) if _on_gpu(indexed) else ():
            if np.ndim(one) and not (isinstance(one, Tensor) and _on_gpu(one) and one.dtype is not torch.bool):
                _wait("index")  # it is copied to the GPU, or it is a mask whose entries are counted
        for one in _tensors(value):
            _copy(name, one, _on_gpu(indexed), False)
        return
    if name in RECURRENT and isinstance(args[1], Tensor) and args[1].dtype is torch.int64:
        args = (args[0], None, *args[2:])  # the batch sizes of a packed sequence
    if name in WAITS:
        _wait(name)
    for one in _tensors([*args[2 if name in RECURRENT else 1 :], *kwargs.values()]) if name in LAYERS else ():
        if _on_gpu(one) and _unwrapped(one).data_ptr() % ALIGNMENT:
            raise DeviceError(f"{name} with a tensor of shape {tuple(one.shape)} at a misaligned address")
    first = args[0] if args else kwargs.get("tensor")  # torch.nn.init passes it by name
    written = first if name.endswith("_") and not name.endswith("__") else kwargs.get("out")
    for one in _tensors([*args, *kwargs.values()]):
        if not _on_gpu(one) and (one.dim() or one is written or name in TAKE_NO_CPU_SCALARS):
            raise DeviceError(f"{name} of tensors on two devices")
    if name != "new_tensor" and any(isinstance(one, np.ndarray) for one in args):
        raise DeviceError(f"{name} of a tensor on the GPU and an array")
    if name in TAKE_NO_INTEGERS and not args[0].is_floating_point():
        raise DeviceError(f"{name} of integers on the GPU")
    if name == "batch_norm" and _functorch.is_batchedtensor(args[0]) and args[0].dim() == 4 and args[0].stride(1) < args[0].stride(3):
        args[0].contiguous(memory_format=torch.channels_last)  # as on the way to cuDNN; vmap refuses it
    if name == "median" and (args[1:] or kwargs) and torch.get_deterministic_debug_mode() == 2:
        raise RuntimeError("median CUDA with indices output does not have a deterministic implementation")


def _rounded_as_cuda(function: Callable[..., Any], args: Any, kwargs: dict[str, Any]) -> Any:
    """Call a function on tensors of the GPU."""
    name, matmul = function.__name__, torch.backends.cuda.matmul
    if name in IN_TF32 and (matmul.fp32_precision == "tf32" if hasattr(matmul, "fp32_precision") else matmul.allow_tf32):
        return function(*tree_map_only(Tensor, _in_tf32, args[:2]), *args[2:], **kwargs)
    if name in ("div", "div_") and kwargs.get("rounding_mode") == "trunc" and args[0].is_floating_point() and np.isscalar(args[1]):
        result = (args[0] * (args[0].new_ones(()) / args[1])).trunc()
        return args[0].copy_(result) if name == "div_" else result
    if name == "conv2d" and (order := getattr(_thread, "order", lambda _: None)(len(args[0]))):
        return function(args[0][order], *args[1:], **kwargs)[np.argsort(order)]
    return function(*args, **kwargs)


def _in_tf32(tensor: Tensor) -> Tensor:
    """Keep 10 bits of a float32 mantissa."""
    if tensor.dtype is not torch.float32:
        return tensor
    mantissa, exponent = tensor.detach().frexp()
    return tensor + (torch.ldexp((mantissa * 2048).round() / 2048, exponent) - tensor.detach())


@contextmanager
def unordered_convolutions(seed: int, share: float = 1.0, always: bool = False) -> Iterator[None]:
    """Add the samples' terms of a convolution's gradients in random order, in a share of the calls.

    Args:
        always: also if deterministic kernels are asked for, as an operator does that has none.
    """
    draws = random.Random(seed)

    def order(count: int) -> list[int] | None:
        is_deterministic = torch.backends.cudnn.deterministic or torch.are_deterministic_algorithms_enabled()
        return draws.sample(range(count), count) if (always or not is_deterministic) and draws.random() < share else None

    _thread.order = order
    try:
        yield
    finally:
        del _thread.order


class _Rules(TorchFunctionMode):
    def __torch_function__(self, function: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name, kwargs = function.__name__, dict(kwargs or {})
        if name == "__get__" and (asked := getattr(function.__self__, "__name__", "")) != "grad":
            return PROPERTIES[asked] if asked in PROPERTIES and _on_gpu(args[0]) else function(*args)
        if name in ("copy_", "_foreach_copy_"):
            for target, source in zip(_tensors(args[:1]), _tensors(args[1:2]), strict=False):
                _copy(name, source, _on_gpu(target), kwargs.get("non_blocking", False))
        if name in UNCHECKED:
            return function(*args, **kwargs)
        if name == "_pack_padded_sequence" and _on_gpu(args[0]):  # lengths and batch sizes stay on the CPU
            data, batch_sizes = function(*args, **kwargs)
            _storage(data).on_gpu = True
            return data, batch_sizes
        if name == "is_pinned":
            return _is_pinned(args[0])
        if name == "pin_memory":
            return _pinned(args[0])
        if kwargs.pop("pin_memory", False):
            return _pinned(function(*args, **kwargs))
        if name == "record_stream" and _on_gpu(args[0]):
            return None
        if name == "numpy" and kwargs.get("force") and _on_gpu(args[0]):
            _wait(name)
            args = (args[0].clone(),)
        to_gpu = False if name == "cpu" or (name in ("tensor", "as_tensor") and isinstance(args[0], list)) else None
        if str(kwargs.get("device")).startswith(("cpu", "cuda")):
            to_gpu, kwargs["device"] = str(kwargs["device"]) != "cpu", "cpu"
        elif name in ("to", "type_as") and args[1:] and isinstance(args[1], Tensor):
            to_gpu = _on_gpu(args[1])
        elif name == "to" and args[1:] and str(args[1]).startswith(("cpu", "cuda")):
            to_gpu, args = str(args[1]) != "cpu", (args[0], "cpu", *args[2:])
        moves = to_gpu is not None
        if not moves and any(map(_on_gpu, _tensors([*args, *kwargs.values()]))):
            _check(name, args, kwargs)
            to_gpu = name != "__getitem__" or _on_gpu(args[0])
        if to_gpu and kwargs.get("generator") is not None:
            raise DeviceError(f"{name} on the GPU with a generator of the CPU")
        if name == "new_tensor" or (moves and name in ("to", "type_as", "cpu", "tensor", "as_tensor")):
            _copy(name, args[name == "new_tensor"], bool(to_gpu), kwargs.get("non_blocking", False))
        if to_gpu and name in RECURRENT and torch.is_autocast_enabled("cpu"):
            result = _in_float16(function, args)
        elif to_gpu and not moves:
            result = _rounded_as_cuda(function, args, kwargs)
        else:
            result = function(*args, **kwargs)
        if moves and _on_gpu(result) != to_gpu:
            result = result.clone()
        for tensor in _tensors([result]) if to_gpu else ():
            _storage(tensor).on_gpu = True
            if name in UNINITIALISED and tensor.is_floating_point():
                tensor.detach().fill_(torch.nan)  # CUDA's allocator hands out used memory
        return result


def _pinned(tensor: Tensor) -> Tensor:
    if _on_gpu(tensor) or tensor.layout is not torch.strided:
        raise DeviceError("only dense tensors on the CPU can be pinned")
    if not _is_pinned(tensor):
        tensor = tensor.clone()
        _storage(tensor).pinned = True
    return tensor


def _in_float16(function: Callable[..., Any], args: Any) -> Any:
    """Call a recurrent layer as autocast does with cuDNN, whatever dtype was asked for."""
    with torch.autocast("cpu", enabled=False):
        return function(*tree_map_only(Tensor, lambda one: one.half() if one.is_floating_point() else one, args))


class _Gradients(TorchDispatchMode):
    """Marks what autograd computes from tensors on the GPU. Its own operators do not pass through `_Rules`."""

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # or the first operator imports torch._dynamo

    def __torch_dispatch__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = function(*args, **(kwargs or {}))
        if not getattr(_thread, "in_call", False):
            with torch._C.DisableTorchFunction():
                if any(one.layout is torch.strided and _on_gpu(one) for one in _tensors(args)):
                    for tensor in _tensors([result]):
                        if tensor.layout is torch.strided:
                            _storage(tensor).on_gpu = True
        return result


class _HookRules(_Rules):
    """The rules inside a backward pass, where they alone decide on the device of a result."""

    def __torch_function__(self, function: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if isinstance(function, torch._ops.OpOverload):  # autograd's, passed on by a dispatch mode
            return function(*args, **(kwargs or {}))
        _thread.in_call = True
        try:
            return super().__torch_function__(function, types, args, kwargs)
        finally:
            _thread.in_call = False


def _backward_under_rules(run: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap autograd's engine. `backward` is itself a call under `_Rules`, which are off while it runs."""

    def backward(outputs: Any, gradients: Any, *args: Any, **kwargs: Any) -> Any:
        for output, gradient in zip(outputs, gradients, strict=True):
            if isinstance(output, Tensor) and gradient is not None and _on_gpu(output):
                _storage(gradient).on_gpu = True
        outer, _thread.in_call = getattr(_thread, "in_call", False), False
        try:
            with _HookRules(), _Gradients():
                return run(outputs, gradients, *args, **kwargs)
        finally:
            _thread.in_call = outer

    return backward


def _flatten_parameters(layer: torch.nn.RNNBase) -> None:
    """Move the weights of a recurrent layer into a new buffer, in place, as `_cudnn_rnn_flatten_weight` does."""
    weights = layer._flat_weights
    if all(weight is not None and weight.is_cuda for weight in weights):
        with torch.no_grad():
            buffer = torch.cat([weight.flatten() for weight in weights])
            for weight, part in zip(weights, buffer.split([weight.numel() for weight in weights]), strict=True):
                weight.set_(part.view_as(weight))


@dataclass
class Usage:
    """Kernel launches, bytes copied to the host, multiplications of matrix products by dtype, and waits by call."""

    launches: int = 0
    host_bytes: int = 0
    multiplications: Counter[torch.dtype] = field(default_factory=Counter)
    waits: Counter[str] = field(default_factory=Counter)


@contextmanager
def counted() -> Iterator[Usage]:
    """Count what this thread asks of the emulated GPU. Every operator but a view counts, also one on the CPU."""
    usage = Usage()

    class Copies(TorchFunctionMode):
        def __torch_function__(self, function: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None) -> Any:
            name, result = function.__name__, function(*args, **(kwargs or {}))
            written = args[0] if name == "__setitem__" else result
            leaves = name in READS or isinstance(written, np.ndarray) or (isinstance(written, Tensor) and not _on_gpu(written))
            usage.host_bytes += sum(one.nbytes for one in _tensors(args) if leaves and _on_gpu(one))
            return result

    class Operators(TorchDispatchMode):
        def __torch_dispatch__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            name = function.overloadpacket.__name__
            usage.launches += 0 if function.is_view else LAUNCHES.get(name, 1)
            if name in PRODUCTS:
                usage.multiplications[args[-1].dtype] += args[-2].numel() * args[-1].shape[-1]
            return function(*args, **(kwargs or {}))

    outer = getattr(_thread, "usages", ())
    _thread.usages = (*outer, usage)
    try:
        with Copies(), Operators():
            yield usage
    finally:
        _thread.usages = outer


@contextmanager
def emulated_gpu() -> Iterator[None]:
    """Provide the device "cuda" to this thread and to those that it starts; every process of a job takes it."""
    run, autocast = threading.Thread._bootstrap_inner, torch.autocast.__init__

    def run_under_rules(thread: threading.Thread) -> None:
        with _Rules():
            run(thread)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("kuiper.runtime.process.device_of", lambda *_: "cuda")
        patch.setattr(threading.Thread, "_bootstrap_inner", run_under_rules)  # subclasses replace `run`
        patch.setattr(torch.autocast, "__init__", lambda self, device_type, *args, **more: autocast(self, "cpu", *args, **more))
        patch.setattr(torch.cuda, "get_device_name", lambda: "emulated")
        patch.setattr(torch.cuda, "get_device_capability", lambda: (8, 0))
        generator = torch.Generator()  # It is seeded and restored as CUDA's is, and nothing draws from it.
        patch.setattr(torch.cuda, "is_initialized", lambda: True)
        patch.setattr(torch.cuda, "manual_seed", generator.manual_seed)
        patch.setattr(torch.cuda, "get_rng_state", lambda device=None: generator.get_state())
        patch.setattr(torch.cuda, "set_rng_state", lambda state, device=None: generator.set_state(state))
        patch.setattr(torch.cuda, "current_device", lambda: 0)
        patch.setattr(torch.cuda, "Stream", lambda device=None: SimpleNamespace(synchronize=lambda: _wait("synchronize")))
        patch.setattr(torch.cuda, "synchronize", lambda device=None: _wait("synchronize"))
        patch.setattr(torch.cuda, "set_device", lambda device: None)
        patch.setattr(torch.cuda, "default_stream", lambda device=None: torch.Stream(device="cpu"))
        patch.setattr(torch.cuda, "stream", nullcontext)
        patch.setattr(torch.autograd, "_engine_run_backward", _backward_under_rules(torch.autograd._engine_run_backward))
        patch.setattr(torch.nn.RNNBase, "flatten_parameters", _flatten_parameters)
        patch.setattr(torch.cuda, "is_bf16_supported", lambda **_: True)
        patch.setattr(torch.distributed, "is_nccl_available", lambda: False)  # A CUDA build of torch has it.
        with _Rules():
            yield
