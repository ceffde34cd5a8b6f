"""On an emulated GPU, a built-in step takes about as many operators as a plain loop, and gives the CPU's result."""

import numpy as np
import pytest

from evals.gpu.training import samples, spec
from kuiper.config.compose import compose
from kuiper.config.load import load
from tests.emulated_gpu import emulated_gpu
from tests.support.building import PartBuilder
from tests.support.operator_counts import CASES, counts


@pytest.mark.parametrize(("depth", "norm", "buffers", "momentum"), [*((*case, 0.0) for case in CASES), (20, "group", "aggregate", 0.9)])
def test_a_local_step_takes_at_most_a_fifth_more_operators(tmp_path, depth, norm, buffers, momentum):
    with emulated_gpu():
        ours, plain = counts(tmp_path, "cuda", depth, norm, buffers, momentum, width=20)  # Depth 18 is still a large model.
    print(depth, norm, buffers, momentum, ours, plain)
    assert 150 < ours <= 1.2 * plain


@pytest.mark.parametrize("norm", ["batch", "group"])
def test_only_group_norm_on_a_gpu_leaves_channels_last_and_the_update_is_the_same(tmp_path, norm):
    conf = {"dataset": {"npz": {"path": str(samples(tmp_path / "data.npz", (3, 16, 16), 20, 10))}}, "num_workers": 1, "steps": 1,
            "batch_size": 4, "model": {"cifar_resnet": {"depth": 20, "width": 6, "norm": norm}}, "buffers": "aggregate"}

    def trained(device):
        builder = PartBuilder(compose(load(spec(tmp_path, "job", **conf), simulate=True), simulate=True))
        learner = builder.learner(device)
        rows, _ = learner.updates(learner.model.theta.clone(), np.arange(1), 1, 2, builder.optimizer(learner), 1.0)
        return rows.cpu(), learner.model.module.conv1.weight.is_contiguous()

    expected, is_default_on_cpu = trained("cpu")
    with emulated_gpu():
        found, is_default = trained("cuda")
    assert not is_default_on_cpu and is_default == (norm == "group")
    assert (found - expected).norm() < 1e-3 * expected.norm()
