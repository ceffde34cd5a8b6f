"""The virtual clock charges a peer for the batches that it has trained on."""

from itertools import islice

import pytest
from torch.nn import functional as F

from tests.support.jobs import events
from tests.support.simulating import simulate

BATCH_SECONDS = 3 * 8 / 1000
"""A default device takes 3 ms to train on each of the 8 samples."""


def train_on_three_batches(model, batches, optimizer):
    for x, y in islice(batches, 3):
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()


@pytest.mark.quick
def test_a_partial_pass_is_charged_in_part(tmp_path):
    conf = {"algorithm": {"d_psgd": {"local_steps": 4}}, "topology": "ring", "num_workers": 3, "steps": 2, "batch_size": 8,
            "model": "softmax", "dataset": {"synthetic": {"samples": 96, "test_samples": 16}}, "clock": "virtual",
            "local_update": {"_target_": f"{__name__}.train_on_three_batches"}, "self_check": False}
    steps = events(simulate(tmp_path, conf, allow=[__name__]), "step")
    assert [step["clock"] for step in steps] == pytest.approx([3 * BATCH_SECONDS, 6 * BATCH_SECONDS])
