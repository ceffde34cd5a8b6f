"""`quasi_global` has its own momentum."""

import pytest

from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.config.warnings import warnings


@pytest.mark.parametrize(("beta", "momentum", "count"), [(0.9, 0.9, 1), (0.9, 0, 0), (0, 0.9, 0)])
def test_momentum_that_is_applied_twice_draws_a_warning(beta, momentum, count):
    conf = {"algorithm": {"quasi_global": {"beta": beta}}, "optimizer": {"sgd": {"momentum": momentum}}, "topology": "ring",
            "num_workers": 4, "dataset": "digits", "model": "mlp", "steps": 2}
    found = warnings(compose(load({"job_name": "job", "job_conf": conf}, simulate=True), True, "run")["conf"])
    assert ["optimizer.momentum" in each for each in found] == [True] * count
