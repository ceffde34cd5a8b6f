"""Normalization with a given mean and standard deviation."""

import numpy as np
import pytest

from kuiper.data.normalize import Normalize


@pytest.mark.parametrize("dtype", ["int64", "float64"])
def test_large_values_keep_their_differences(dtype):
    """In float32, these timestamps are all equal."""
    timestamps = np.array([[1_700_000_000], [1_700_000_001], [1_700_000_004]], dtype)
    normalize = Normalize.parse({"mean": 1_700_000_002, "std": 2}, channels=1, unit=1)
    assert normalize(timestamps).tolist() == [[-1.0], [-0.5], [1.0]]
