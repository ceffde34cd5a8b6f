"""Temporary changes to torch's global settings for TF32, cuDNN and determinism."""

import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

import torch


@contextmanager
def settings_restored() -> Iterator[None]:
    """Restore the settings that a `with` block changes."""
    cudnn, mkldnn = torch.backends.cudnn, torch.backends.mkldnn
    operators = (
        torch.backends.cuda.matmul,
        getattr(mkldnn, "matmul", None),
        *(getattr(cudnn, name, None) for name in ("conv", "rnn")),
    )
    attributes = [(each, "fp32_precision") for each in operators if hasattr(each, "fp32_precision")]
    attributes += [(cudnn, name) for name in ("allow_tf32", "benchmark", "deterministic")]
    with ExitStack() as stack:  # It restores in reverse order, as the older settings overwrite `fp32_precision`.
        for owner, name in attributes:
            stack.enter_context(_restored(partial(getattr, owner, name), partial(setattr, owner, name)))
        stack.enter_context(_restored(torch.get_float32_matmul_precision, torch.set_float32_matmul_precision))
        stack.enter_context(_restored(torch.get_deterministic_debug_mode, torch.set_deterministic_debug_mode))
        yield


@contextmanager
def _restored(read: Callable[[], Any], write: Callable[[Any], None]) -> Iterator[None]:
    def value() -> Any:
        with suppress(RuntimeError):  # An older setting cannot be read while `fp32_precision` contradicts it.
            return read()
        return None

    before = value()
    try:
        yield
    finally:
        if before not in (None, value()):
            write(before)


@contextmanager
def exact_kernels(device: torch.device) -> Iterator[None]:
    """On a GPU, compute without TF32, and with deterministic kernels where torch has them."""
    if device.type == "cpu":
        yield
        return
    with settings_restored(), warnings.catch_warnings():
        warnings.filterwarnings("ignore", "(?s).*deterministic")
        torch.set_deterministic_debug_mode("warn")
        torch.backends.cudnn.deterministic, torch.backends.cudnn.benchmark = True, False
        torch.backends.cuda.matmul.allow_tf32 = torch.backends.cudnn.allow_tf32 = False
        yield
