"""The labels of built-in data can be counted like those of torchvision, also in trial calls and under attacks."""

import numpy as np
import pytest

from tests.laws import label_readers as mine
from tests.support.simulating import simulate

ATTACKED = {"num_byzantine": 1, "f": 0}
CHANGES = {
    "plain": {},
    "label_flip": ATTACKED | {"attack": "label_flip"},
    "backdoor": ATTACKED | {"attack": "backdoor"},
    "label_noise": {"label_noise": {"rate": 0.3}},
    "held_out": {"validation": 0.2, "client_holdout": 0.2},
    "pooled": {"client_holdout": 0.2, "client_test": "pooled"},
}
READING = {"memory": {"storage": "memory"}, "mmap": {"storage": "mmap"}, "augmented": {"augment": ["random_flip"]}}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("reading", READING)
@pytest.mark.parametrize("change", CHANGES)
def test_a_counter_finds_the_classes(change, reading, tmp_path):
    x, y = np.random.default_rng(0).integers(0, 256, (24, 8, 8), np.uint8), np.arange(24) % 3
    np.savez(path := tmp_path / "images.npz", x_train=x, y_train=y, x_test=x[:9], y_test=y[:9])
    conf = {"algorithm": {"fedavg": {"local_steps": 1}}, "num_workers": 3, "rounds": 1, "model": "softmax", "batch_size": 4,
            "dataset": {"npz": {"path": str(path), **READING[reading]}},
            **{key: {"_target_": f"{mine.__name__}.{name}"} for key, name in (("local_update", "update"), ("evaluate", "evaluate"))}}
    mine.COUNTS.clear()
    simulate(tmp_path / "run", conf | CHANGES[change], allow=["tests.laws"])
    assert mine.COUNTS and all(found == expected for found, expected in mine.COUNTS)
