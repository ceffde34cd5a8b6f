"""The checks of the user's tensors wait for a GPU only a few times, and still find changes."""

from functools import partial

import pytest
import torch
from torch import nn

from kuiper.boundary.calling import UserFunction
from kuiper.boundary.guard import FrozenGuard
from kuiper.boundary.seeding import seeded
from kuiper.errors import JobFailed
from tests.emulated_gpu import counted, emulated_gpu


class Teacher:
    def __init__(self):
        self.weights = [torch.ones(3, device="cuda") for _ in range(20)]

    def __call__(self, change=None):
        if change:
            change(self.weights[7])


def test_frozen_buffers_are_compared_together():
    with emulated_gpu():
        module = nn.Module()
        for index in range(20):
            module.register_buffer(f"b{index}", torch.ones(3, device="cuda"))
        guard = FrozenGuard(module, dict(module.named_buffers()), by_value=True)
        with counted() as usage:
            guard.check()
        assert usage.waits.total() == 1
        module.b7.data.add_(1)
        with pytest.raises(JobFailed, match="b7 has changed"):
            guard.check()


@pytest.mark.parametrize(("calls", "change"), [(1, lambda each: each.data.add_(1)), (39, lambda each: each.add_(1))])
def test_the_tensors_of_a_class_are_not_read_again_until_they_change(calls, change):
    with emulated_gpu():
        function = UserFunction("train_step", partial(Teacher), shared="use `state`")
        for call in range(calls):
            with counted() as usage:
                function()
            assert call < 14 or not usage.waits
        with pytest.raises(JobFailed, match="self.weights"):
            function(change)


def test_the_generator_of_the_gpu_is_seeded_and_restored():
    with emulated_gpu():
        before = torch.cuda.get_rng_state()
        with seeded(5, gpu=True):
            assert torch.equal(torch.cuda.get_rng_state(), torch.Generator().manual_seed(5).get_state())
        assert torch.equal(torch.cuda.get_rng_state(), before)
