"""Composition refuses the parameters that the built-in datasets and partitions cannot take."""

import pytest

from kuiper.config.compose import problems
from kuiper.config.load import load

WRONG = {
    "partition": [
        ("dirichlet", "alpha", 0.0), ("dirichlet", "alpha", float("nan")), ("dirichlet", "min_samples", 0), ("dirichlet", "rounding", "down"),
        ("dirichlet", "sizes", "even"), ("class_ratios", "min_samples", 0), ("gamma_similarity", "gamma", 1.5), ("long_tail", "imbalance", 0.5),
        ("shards", "shards_per_node", 0), ("zipf", "exponent", -1.0), ("zipf", "min_samples", 0),
    ],
    "dataset": [
        ("synthetic", "features", 0), ("synthetic_text", "tokens", 1), ("synthetic_regression", "noise", -1), ("synthetic_tags", "tags", 0),
        ("iris", "test_samples", 0), ("digits", "test_samples", 1797), ("digits", "augment", "random_crop"), ("leaf", "name", "reddit"),
        ("user_texts", "predict", "last"), ("image_folder", "size", 0), ("image_folder", "resize", "pad"), ("cifar10", "storage", "disk"),
    ],
}


@pytest.mark.parametrize(("group", "choice", "key", "value"), [(group, *row) for group, rows in WRONG.items() for row in rows])
def test_a_wrong_parameter_is_named(group, choice, key, value):
    conf = {"algorithm": "parameter_server", "num_workers": 2, "model": "softmax", "dataset": "iris", "steps": 1, group: {choice: {key: value}}}
    found = problems(load({"job_name": "job", "mode": "simulate", "job_conf": conf}))
    assert f"job_conf.{group}.{key}" in [problem.key for problem in found]
