"""A trial build evaluates a large model on few samples, and reports the memory of a whole batch."""

import sys

import pytest
import torch

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.runtime.trial import trial


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports the peak")
def test_the_memory_of_an_evaluation_is_extrapolated():
    conf = {"algorithm": "parameter_server", "num_workers": 2, "steps": 1, "batch_size": 64, "model": {"mlp": {"hidden": [1, 200_000, 1]}},
            "dataset": {"digits": {"test_samples": 1200}}}
    config, sizes = compose(load({"job_name": "wide", "job_conf": conf}, simulate=True), True), []
    with torch.nn.modules.module.register_module_forward_pre_hook(lambda module, inputs: sizes.append(len(inputs[0]))):
        report = trial(config)
    assert not report["problems"] and max(sizes) == 128
    # 1,000 samples of float32, before and after the activation
    assert report["job"]["sizes"]["evaluation"] == pytest.approx(2 * 1000 * 200_000 * 4, rel=0.15)
