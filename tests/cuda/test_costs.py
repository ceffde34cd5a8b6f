"""Jobs give a GPU about as much to do and to wait for as a plain loop."""

import pytest
import stand_in_cuda
import torch

from evals.gpu import stand_in
from kuiper.boundary.objects import Objects

RATIO, PER_ROUND = 1.2, (20, 3)
"""A job may exceed the loop by this factor, and then by so many operations and waits per round."""


@pytest.mark.parametrize("program", ["built-in step", "local_update", "ported client"])
@pytest.mark.parametrize("model", stand_in.MODELS)
def test_launches_copies_and_waits(model, program, tmp_path):
    job, loop = stand_in.job_counts(tmp_path, model, program), stand_in.loop_counts(model)
    assert job.per_step[0] > 0.5 * loop.per_step[0]
    assert all(job.per_step <= RATIO * loop.per_step), (job, loop)
    assert all(job.per_round <= RATIO * loop.per_round + PER_ROUND), (job, loop)


@pytest.mark.in_ci
def test_all_tensors_of_a_node_are_compared_with_one_wait():
    x = torch.randn(2, 3, 4, 4, device="cuda")
    kinds = [x.clone(), x.half(), x.long(), x > 0, x.sum(), x.clone()[:, 1], x.to(memory_format=torch.channels_last), x * torch.nan]
    tensors = [*kinds, *(x.clone() for _ in range(100))]
    objects = Objects({"own": tensors})
    before = stand_in_cuda.usage()
    assert not objects.changes(thorough=False)
    used = stand_in_cuda.usage() - before
    assert used.waits == 1 and used.launches < 20
    for index, tensor in enumerate(kinds):
        last = tensor.data[(-1,) * tensor.dim()]
        last.copy_(~last if last.dtype is torch.bool else last.nan_to_num() + 1)
        assert [each.path for each in objects.changes(thorough=False, undo=True)] == [("own", index)]
