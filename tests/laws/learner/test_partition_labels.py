"""A partition splits the same classes alike, however the targets encode them and whichever task reads them."""

import numpy as np
import pytest
import torch
from torch.utils.data import TensorDataset

from kuiper.errors import SpecError
from tests.laws.own_jobs import configure
from tests.support.building import PartBuilder

X, Y = torch.arange(600.0)[:, None].repeat(1, 2), torch.arange(600) % 2
TARGETS = {"integers": Y, "floats": Y.float(), "column": Y.float()[:, None], "signs": 2.0 * Y - 1, "one-hot": torch.eye(2)[Y], "real": X[:, 0] / 7}
STEP = {"train_step": {"_target_": f"{__name__}.step"}}
POOLED = {"client_test": "pooled", "client_holdout": 0.25}


def data(kind):
    return TensorDataset(X[:400], TARGETS[kind][:400]), TensorDataset(X[400:], TARGETS[kind][400:])


def step(model, batch):
    return model(batch[0]).square().mean()


def by_label(labels, nodes, rng):
    return np.array_split(np.argsort(labels, kind="stable"), nodes)


def shards(folder, kind, conf):
    folder.mkdir()
    base = {"algorithm": "fedavg", "num_workers": 10, "steps": None, "rounds": 1, "model": "mlp", "partition": {"dirichlet": {"alpha": 0.1, "sizes": "equal"}}}
    builder = PartBuilder(configure(folder, base | {"dataset": {"_target_": f"{__name__}.data", "kind": kind}} | conf, allow=[__name__]))
    return [each.tolist() for each in builder.shards(builder.dataset())]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("kind", "conf"), [
    *((kind, STEP) for kind in ("floats", "column", "signs", "one-hot")),
    ("floats", STEP | POOLED),
    ("floats", STEP | {"partition": {"_target_": f"{__name__}.by_label"}}),
    ("floats", POOLED | {"task": "binary"}),
    ("one-hot", POOLED),
], ids=lambda each: each if isinstance(each, str) else "+".join(each))
def test_the_encoding_of_classes_does_not_change_the_split(kind, conf, tmp_path, caplog):
    found = shards(tmp_path / "other", kind, conf)
    assert found == shards(tmp_path / "integers", "integers", conf)
    assert np.mean([np.bincount(Y[each]).max() / len(each) for each in found]) > 0.75
    assert not [each for each in caplog.records if each.levelname == "WARNING"]


def test_a_split_by_classes_warns_if_there_are_none(tmp_path, caplog):
    shards(tmp_path / "real", "real", STEP)
    assert "dirichlet goes by classes" in caplog.text


def test_label_flip_refuses_a_table_whose_labels_are_read_as_floats(tmp_path):
    (table := tmp_path / "rows.csv").write_text("x,label\n" + "".join(f"{row},{row % 2}\n" for row in range(100)))
    conf = STEP | {"dataset": {"table": {"train": str(table), "test": str(table), "label": "label"}}, "model": "mlp", "task": "custom", "attack": "label_flip", "num_workers": 4, "num_byzantine": 1}
    builder = PartBuilder(configure(tmp_path, conf, allow=[__name__]))
    with pytest.raises(SpecError, match=r"(?s)label_flip.*task: classification"):
        builder.learner()
