"""A trial build evaluates a built-in model on few samples."""

import torch

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.runtime.trial import trial


def test_a_large_model_is_not_evaluated_on_a_whole_batch():
    conf = {"algorithm": "parameter_server", "num_workers": 2, "steps": 1, "batch_size": 64, "model": {"mlp": {"hidden": [1, 200_000, 1]}},
            "dataset": {"digits": {"test_samples": 1200}}}
    config, sizes = compose(load({"job_name": "wide", "job_conf": conf}, simulate=True), True), []
    with torch.nn.modules.module.register_module_forward_pre_hook(lambda module, inputs: sizes.append(len(inputs[0]))):
        report = trial(config)
    assert not report["problems"] and max(sizes) == 128
