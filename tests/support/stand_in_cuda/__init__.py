"""A stand-in for NVIDIA's driver, with which the CUDA build of PyTorch runs on a machine without a GPU.

Tensors are real `cuda` tensors. PyTorch's dispatcher, its checks of devices, dtypes and determinism, its allocator, pinned
memory and generators are the real ones. Kernel launches are only counted, and the CPU computes the values.

    runtime.c, nvml.c   replace CUDA's runtime, cuBLAS, cuDNN and NVML
    kernels.py          gives every CUDA operator the values of the CPU's operator
    fused.py            computes the operators that only CUDA has
    warm.py             replaces tests/support/warm.py
    requirements.py     tells why a machine cannot use the stand-in
    build.py            installs all this into an environment, whose interpreter then imports this package at its start

The variable STAND_IN_CARDS lists the UUIDs of the cards, and STAND_IN_MIB is the memory of each. Every process has all of
that to itself, unless STAND_IN_USAGE names a folder in which they record their use (see tests/support/shared_card.py).
"""

import ctypes
import os
import sys
from functools import cache
from importlib.machinery import PathFinder
from pathlib import Path
from typing import NamedTuple

CARDS, MIB, USAGE = "STAND_IN_CARDS", "STAND_IN_MIB", "STAND_IN_USAGE"


class Usage(NamedTuple):
    """The work that a process has given to its cards. A read is a copy to the host."""

    launches: int
    copies: int
    reads: int
    waits: int

    def __sub__(self, earlier):
        return Usage(*(now - before for now, before in zip(self, earlier)))


@cache
def runtime():
    """Load the libraries. Their symbols take precedence over those of all that are loaded later."""
    folder = Path(__file__).parent
    ctypes.CDLL(str(folder / "libnvidia-ml.so.1"), ctypes.RTLD_GLOBAL)
    return ctypes.PyDLL(str(folder / "libcuda.so.1"), ctypes.RTLD_GLOBAL)


@cache
def counters():
    return (ctypes.c_long * len(Usage._fields)).in_dll(runtime(), "stand_in_usage")


def usage():
    """Return this process's counts so far."""
    return Usage(*counters())


def install_kernels():
    from . import kernels

    kernels.install()


class TorchFinder:
    """Loads the libraries before torch, and has torch install the kernels when it initializes CUDA."""

    def find_spec(self, name, path=None, target=None):
        if name == "torch":
            os.environ["TORCH_DISABLE_NATIVE_JIT"] = "1"  # Some operators would use Triton.
            runtime()
        if name != "torch.cuda":
            return None
        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module

        def execute_and_queue(module):
            execute(module)
            module._queued_calls.insert(0, (install_kernels, []))

        spec.loader.exec_module = execute_and_queue
        return spec


def activate():
    sys.meta_path.insert(0, TorchFinder())
