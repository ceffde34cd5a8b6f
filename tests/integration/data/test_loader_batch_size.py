"""The batch size of the user's DataLoader is never replaced by the default in silence."""

import pytest

from kuiper.cli.check import check
from tests.support.jobs import write_spec

CODE = """
import torch
from torch.utils.data import DataLoader, TensorDataset

def load(size):
    data = TensorDataset(torch.arange(800.0).reshape(200, 4), torch.arange(200) % 2)
    return DataLoader(data, size), DataLoader(data, 100)
"""


@pytest.mark.parametrize("size, written, is_refused", [(64, {}, True), (64, {"batch_size": 32}, False), (32, {}, False)])
def test_a_loader_of_another_size_needs_the_key(size, written, is_refused, tmp_path, capsys):
    (tmp_path / "loaders.py").write_text(CODE)
    conf = {"algorithm": "all_reduce", "num_workers": 2, "steps": 1, "model": "softmax", "dataset": {"_target_": "loaders.load", "size": size}}
    path = write_spec(tmp_path, "job", conf | written, 0, mode="simulate", allow=["loaders"])
    assert bool(check(path, build=True)) is is_refused
    assert ("`batch_size: 64`" in "".join(capsys.readouterr())) is is_refused
