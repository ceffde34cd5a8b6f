"""A trial run with a limit ends at a forward pass, and leaves the process as it was."""

import math

import pytest
import torch

from kuiper.runtime.trial_run import compute_limit
from tests.reference.simulation import STEPS, Simulation

JOB = {"algorithm": "parameter_server"}


def test_a_trial_ends_at_its_limit_and_later_runs_are_unaffected(tmp_path):
    with compute_limit(math.inf):
        before = Simulation(tmp_path / "before", JOB).events("evaluation")
    with compute_limit(0), pytest.raises(TimeoutError):
        torch.nn.Identity()(torch.zeros(1))
    with compute_limit(0), pytest.raises(Exception, match="0 s of CPU time"):
        Simulation(tmp_path / "cut", JOB)
    after = Simulation(tmp_path / "after", JOB).events("evaluation")
    assert len(after) == STEPS + 1
    assert [each["digest"] for each in after] == [each["digest"] for each in before]


def read_sample(transform):
    try:
        return transform(torch.zeros(1))
    except Exception as error:
        raise ValueError("sample 0 cannot be read") from error


def test_only_a_trial_that_has_reached_its_limit_ends_with_a_timeout():
    with pytest.raises(TimeoutError), compute_limit(0):
        read_sample(torch.nn.Identity())
    with pytest.raises(ValueError, match="sample 0"), compute_limit(math.inf):
        read_sample(torch.nn.Linear(2, 2))
