"""A job that reads a data file, for tests that change the file."""

from pathlib import Path

import numpy as np

from tests.support.series import says

CONF = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 20,
        "optimizer": {"sgd": {"lr": 1.0}}}


def write_data(path: Path, accuracy: int) -> None:
    """Write two separable classes. For an accuracy of 0, the test labels are swapped."""
    y = np.arange(40) % 2
    np.savez(path, x_train=np.eye(2)[y], y_train=y, x_test=np.eye(2)[y], y_test=y if accuracy else 1 - y)


def needs(spec: Path, *options: str) -> list[tuple[str, str]]:
    return [(job["need"], job["because"]) for job in says("plan", str(spec), *options)]
