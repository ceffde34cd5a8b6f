"""A study can be tuned on the validation set that a dataset function returns."""

import logging

import pytest

from kuiper.cluster.prepare.compose import composed
from kuiper.config.load import load
from kuiper.errors import SpecError
from tests.support.building import PartBuilder
from tests.support.jobs import write_spec

SOURCE = """
import torch

SET = torch.utils.data.TensorDataset(torch.randn(40, 3), torch.arange(40) % 2)

def by_key(): return {"train": SET, "test": SET, "validation": SET}
def by_keyword(): return dict(train=SET, test=SET, validation=SET)
def without(): return SET, SET
"""


def tuned(folder, function, **conf):
    (folder / "own_sets.py").write_text(SOURCE)
    conf |= {"algorithm": "all_reduce", "num_workers": 2, "steps": 1, "model": "softmax", "dataset": {"_target_": f"own_sets.{function}"}}
    study = {"grid": {"optimizer.lr": [0.1, 0.2]}, "tune": {"over": "optimizer.lr"}}
    return composed(load(write_spec(folder, "job", conf, 0, allow=["own_sets"], study=study), simulate=True), True)


@pytest.mark.parametrize("function", ["by_key", "by_keyword"])
def test_tuning_accepts_it(function, tmp_path):
    assert len(tuned(tmp_path, function)) == 2


def test_tuning_without_any_validation_set_is_refused_by_the_build(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    for _, config in tuned(tmp_path, "without"):
        with pytest.raises(SpecError, match="validation: 0.1"):
            PartBuilder(config).dataset()


@pytest.mark.parametrize("function, is_replaced", [("by_key", True), ("without", False)])
def test_replacing_it_is_reported(function, is_replaced, tmp_path, monkeypatch, caplog):
    monkeypatch.syspath_prepend(tmp_path)
    [(_, config), _] = tuned(tmp_path, function, validation=0.25)
    with caplog.at_level(logging.WARNING):
        assert len(PartBuilder(config).dataset().validation) == 10
    assert ("own validation set" in caplog.text) == is_replaced
