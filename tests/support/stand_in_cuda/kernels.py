"""Gives values to the `cuda` tensors of runtime.c.

Each CUDA operator first runs its real host code, which checks devices, dtypes and determinism, allocates the results and
advances the generator. Then the CPU's operator computes the values, on the mirror of the same memory.
"""

import ctypes
import os
import re
import sys
import threading
import warnings
from contextlib import contextmanager
from functools import cache, partial

import torch
from torch import Tensor

from . import counters, fused, runtime

UNCHANGED = {
    "empty", "empty_strided", "resize_", "set_", "view", "as_strided", "unfold", "_reshape_alias", "view_as_real",
    "view_as_complex", "record_stream", "is_set_to", "is_pinned", "_local_scalar_dense", "_efficientzerotensor",
    "_fused_sdp_choice", "_use_cudnn_ctc_loss",
}
"""These operators launch no kernel."""
WITHOUT_HOST_CODE = re.compile(r"convolution(_backward)?|_cudnn_(rnn|init).*|_fft_.*|_?linalg_(?!vector_norm|cross).*|geqrf|cholesky.*")
"""The host code of these needs answers from cuDNN, cuFFT or cuSOLVER. Each counts as one launch, a backward pass as two."""
WITHOUT_CUDA_KERNEL = {"copy_", "convolution", "convolution_backward"}
"""These have one implementation for all devices, which launches kernels."""
LAUNCHES, READS = 0, 2

_MEMORY, _MIRROR, _SPAN = (ctypes.c_size_t.in_dll(runtime(), f"stand_in_{name}").value for name in ("memory", "mirror", "span"))
_thread, _drawing = threading.local(), threading.Lock()


@cache
def install():
    """Replace every CUDA kernel, for as long as the returned object lives. This does not initialize CUDA."""
    torch._C._set_deterministic_fill_uninitialized_memory(False)  # `empty` would launch a kernel.
    library = torch.library.Library("aten", "IMPL")
    registered = torch._C._dispatch_get_registrations_for_dispatch_key("CUDA")
    names = {name.removeprefix("aten::") for name in registered if name.startswith("aten::")} | WITHOUT_CUDA_KERNEL
    with warnings.catch_warnings(action="ignore"):
        for name in sorted(names):
            if name.partition(".")[0] not in UNCHANGED:
                library.impl(name, partial(_run, name, torch.library.get_kernel(f"aten::{name}", "CUDA")), "CUDA", with_keyset=True)
    return library


class Operator:
    """One overload of an operator, such as add.Tensor."""

    def __init__(self, name):
        self.name, _, overload = name.partition(".")
        self.function = getattr(getattr(torch.ops.aten, self.name), overload or "default")
        self.has_host_code = not WITHOUT_HOST_CODE.fullmatch(self.name)
        self.is_random = torch.Tag.nondeterministic_seeded in self.function.tags
        self.takes_numbers = torch._C._should_allow_numbers_as_tensors(self.name)
        self._tensor_positions = [at for at, each in enumerate(self.function._schema.arguments) if str(each.type) == "Tensor"]

    def with_tensors(self, args):
        """Undo the conversion of scalar tensors to numbers, which the dispatcher applies for kernels in Python."""
        args = list(args)
        for at in self._tensor_positions:
            if at < len(args) and isinstance(args[at], int | float | complex):
                dtype = torch.result_type(next(_tensors(args)), args[at])
                args[at] = torch.tensor(args[at], dtype=torch.float64 if dtype.is_floating_point else None).to(dtype)
        return args


_operator = cache(Operator)


def _run(name, original, keys, /, *args, **kwargs):
    operator = _operator(name)
    with torch._C.DisableTorchFunction():
        boxed = operator.with_tensors(args)
        host_code = partial(original.call_boxed, keys, *boxed, **kwargs)
        if getattr(_thread, "is_in_operator", False):  # The outer operator computes the values.
            return host_code()
        device = _device_of(args, kwargs)
        seed = _next_seed(device, args, kwargs) if operator.is_random else None
        with _in_operator():
            result = _run_host_code(operator, host_code, args) if operator.has_host_code else _count_launch(operator, args)
        with torch._C._AutoDispatchBelowADInplaceOrView(), torch._C._DisableAutocast():
            if operator.name in fused.ON_DEVICE:
                return fused.ON_DEVICE[operator.name](*args, **kwargs)
            with _seeded(seed):
                values = _compute(operator, args if operator.takes_numbers else boxed, kwargs)
            return _filled(device, result, values)


@contextmanager
def _in_operator():
    _thread.is_in_operator = True
    runtime().stand_in_set_in_operator(1)
    try:
        yield
    finally:
        _thread.is_in_operator = False
        runtime().stand_in_set_in_operator(0)


def _run_host_code(operator, host_code, args):
    """Return the operator's results without values. If it fails only because of the stand-in, `_filled` creates them."""
    reads = counters()[READS]
    try:
        return host_code()
    except (RuntimeError, IndexError) as error:
        has_read_zeros = counters()[READS] > reads and all(each.is_cuda or not each.dim() for each in args if isinstance(each, Tensor))
        cannot_enter_python = "pybind_utils" in str(error)  # An inner operator got a number that is wrapped in a CUDA tensor.
        if isinstance(error, torch.OutOfMemoryError) or not (has_read_zeros or cannot_enter_python):
            raise
        return args[0] if operator.name.endswith("_") else None


def _count_launch(operator, args):
    if len(devices := {str(each.device) for each in _tensors(args)}) > 1:
        raise RuntimeError(f"{operator.name}: expected all tensors to be on the same device, but found {sorted(devices)}")
    counters()[LAUNCHES] += 2 if operator.name.endswith("backward") else 1


def _compute(operator, args, kwargs):
    if operator.name not in fused.ON_CPU and not _has_cpu_kernel(operator.function):
        print(f"stand-in GPU: {operator.name} was launched without values; add it to fused.py", file=sys.stderr, flush=True)
        os.abort()
    function = fused.ON_CPU.get(operator.name, operator.function)
    return function(*_mirrored(args), **{name: _mirrored(each) for name, each in kwargs.items()})


@cache
def _has_cpu_kernel(function):
    return torch._C._dispatch_has_computed_kernel_for_dispatch_key(function.name(), "CPU")


def _tensors(values):
    for each in values:
        if isinstance(each, Tensor):
            yield each
        elif isinstance(each, list | tuple):
            yield from _tensors(each)


def _device_of(args, kwargs):
    return next((each.device for each in _tensors((args, *kwargs.values())) if each.is_cuda), kwargs.get("device") or "cuda")


def _next_seed(device, args, kwargs):
    """Return a seed that stands for the state of the CUDA generator that an operator draws from."""
    given = [each for each in (*args, *kwargs.values()) if isinstance(each, torch.Generator) and each.device.type == "cuda"]
    generator = given[0] if given else torch.cuda.default_generators[torch.cuda._get_device_index(device, optional=True)]
    return hash((generator.initial_seed(), generator.get_offset())) % 2**32


@contextmanager
def _seeded(seed):
    if seed is None:
        yield
        return
    with _drawing:
        before = torch.default_generator.get_state()
        torch.default_generator.manual_seed(seed)
        try:
            yield
        finally:
            torch.default_generator.set_state(before)


@cache
def _whole_mirror(dtype):
    with torch.inference_mode(False):
        storage = torch._C._construct_storage_from_data_pointer(_MIRROR, torch.device("cpu"), _SPAN)
        return torch.empty(0, dtype=dtype, device="cpu").set_(storage)


def _mirrored(value):
    """Return an argument for the CPU's operator. A CUDA tensor becomes a CPU tensor on the mirror of its memory."""
    if isinstance(value, Tensor) and value.is_cuda:
        if not value.numel():
            return torch.empty(value.shape, dtype=value.dtype, device="cpu")
        mirror = _whole_mirror(value.dtype).as_strided(value.shape, value.stride(), (value.data_ptr() - _MEMORY) // value.itemsize)
        return mirror.conj() if value.is_conj() else mirror
    if isinstance(value, list | tuple):
        return [_mirrored(each) for each in value]
    if isinstance(value, torch.device):
        return torch.device("cpu")
    return None if isinstance(value, torch.Generator) else value


def _filled(device, result, values):
    """Write the CPU's values into the results of the host code. Results that have no values stay as they are."""
    if isinstance(values, list | tuple):
        results = result or [None] * len(values)
        filled = [*map(partial(_filled, device), results, values), *results[len(values) :]]
        return tuple(filled) if isinstance(values, tuple) else filled
    if not isinstance(values, Tensor):
        return result if isinstance(result, Tensor) else values
    if result is None or result.shape != values.shape:  # The size may depend on values.
        result = torch.empty_like(values, device=device)
    if (target := _mirrored(result)).data_ptr() != values.data_ptr():
        target.copy_(values)
    return result
