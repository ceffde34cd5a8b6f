"""A fork is refused if the samples that it scores on may be ones that its parent trained on."""

import pytest

from kuiper.config.bounds.held_out import refuse_leaks
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.identity.configuration import differing

BASE = {"algorithm": "fedavg", "algorithm.clients_per_round": 2, "num_workers": 4, "dataset": "mnist", "model": "softmax", "rounds": 2}


@pytest.mark.parametrize("shared, change, refused", [
    ({}, {"seed": 9}, False), ({"dataset": "digits"}, {"seed": 9}, True), ({"dataset": "digits"}, {"dataset.test_samples": 500}, True),
    ({}, {"validation": 0.1}, True), ({"validation": 0.2}, {"validation": 0.3}, True), ({"validation": 0.2}, {"validation": 0.1}, False),
    ({"validation": 0.2}, {"seed": 9}, True), ({"validation": 0.2}, {"partition": "dirichlet", "num_workers": 6}, False),
    ({"validation": 0.2}, {"dataset.root": "/elsewhere"}, False), ({"validation": 0.2}, {"dataset": "fashion_mnist"}, False),
    ({}, {"client_holdout": 0.2}, True), ({"client_holdout": 0.2}, {"client_holdout": 0.1}, False),
    ({"client_holdout": 0.2}, {"num_workers": 6}, True), ({"client_holdout": 0.2}, {"partition": "dirichlet"}, True),
    ({"client_holdout": 0.2, "validation": 0.2}, {"validation": 0.1}, True), ({"client_holdout": 0.2}, {"aggregator": "median"}, False),
    ({"dataset": "digits", "data_seed": 4}, {"seed": 9}, False), ({"dataset": "digits"}, {"seed": 9, "data_seed": 1}, False),
    ({"validation": 0.2}, {"data_seed": 9}, True), ({"client_holdout": 0.2, "data_seed": 4}, {"data_seed": None}, True),
])
def test_changes(shared: dict, change: dict, refused: bool) -> None:
    old, new = (compose(load({"job_name": "job", "job_conf": BASE | shared | more}, simulate=True), True, "run") for more in ({}, change))
    arguments = old["conf"], new["conf"], differing(old, new), "validation" in shared
    if refused:
        with pytest.raises(SpecError, match=f"cannot change {next(iter(change))}"):
            refuse_leaks(*arguments)
    else:
        refuse_leaks(*arguments)
