"""Errors that another host may not raise are recognized by their type."""

import pytest
import torch

from kuiper.errors import Cause
from kuiper.runtime.hardware_errors import hardware_cause


@pytest.mark.parametrize(("name", "cause"), [("OutOfMemoryError", Cause.MEMORY), ("AcceleratorError", Cause.DEVICE)])
def test_an_error_of_torch_is_recognized_also_as_the_cause_of_another(name, cause):
    if not hasattr(torch, name):
        pytest.skip(f"this release of torch has no {name}")
    error, wrapper = getattr(torch, name)("any text"), RuntimeError("CUDA error: out of memory")
    assert hardware_cause(wrapper) is None
    wrapper.__cause__ = error
    assert hardware_cause(error) is hardware_cause(wrapper) is cause


@pytest.mark.skipif(not hasattr(torch, "AcceleratorError"), reason="this PyTorch has no AcceleratorError")
def test_a_failed_assertion_in_a_kernel_is_not_the_hosts_fault():
    error = torch.AcceleratorError("any text")
    error.error_code = 710  # cudaErrorAssert
    assert hardware_cause(error) is None
