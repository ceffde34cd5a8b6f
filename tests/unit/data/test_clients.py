"""Clients of a data set as nodes: bounds, counts, and files that say which samples are whose."""

import os
import pickle
from collections import OrderedDict
from pathlib import Path

import numpy as np
import pytest
import torch

from kuiper.data import Dataset, hold_out
from kuiper.data.clients import NOBODY, natural, with_client_map
from kuiper.data.digest import digests
from kuiper.errors import SpecError
from kuiper.random import numpy_generator

RNG = numpy_generator(1, "partition")
NAMES = ["a__dog.jpg", "b__cat.jpg", "sub/c__dog.jpg", "d__cat.jpg"]


@pytest.mark.parametrize("seed", range(40))
def test_each_node_has_one_client_and_all_of_it(seed: int) -> None:
    draws = np.random.default_rng(seed)
    owners, least, most = draws.integers(NOBODY, 8, draws.integers(1, 80)), draws.integers(1, 6), draws.integers(1, 20)
    sizes = np.bincount(owners[owners >= 0], minlength=1)
    taking_part = np.flatnonzero((sizes >= least) & (sizes <= most))
    if not len(taking_part):
        with pytest.raises(SpecError, match="has 0 clients"):
            natural(owners, 3, RNG, min_samples=least, max_samples=most)
        return
    parts = natural(owners, len(taking_part), RNG, min_samples=least, max_samples=most)
    assert all(np.array_equal(part, np.flatnonzero(owners == client)) for part, client in zip(parts, taking_part, strict=True))


def test_clients_that_fall_out_are_counted_and_other_numbers_of_nodes_refused(caplog: pytest.LogCaptureFixture) -> None:
    owners = np.repeat([0, 1, 2, 3], [1, 5, 5, 9])
    natural(owners, 2, RNG, min_samples=2, max_samples=8)
    assert "2 of 4 clients take no part, with 10 of 20 samples: 1 have fewer than 2, 1 more than 8" in caplog.text
    with pytest.raises(SpecError, match="num_workers: is 10, and the data set has 3 clients with 2 samples") as caught:
        natural(owners, 10, RNG, min_samples=2)
    assert "`num_workers: 3`" in caught.value.remedy


def data_of(names: list[str] | None = NAMES, size: int = 4) -> Dataset:
    x, y = torch.arange(2.0 * size).view(size, 2), torch.arange(size) % 2
    return Dataset(x, y, x, y, classes=2, train_names=None if names is None else np.array(names))


@pytest.mark.parametrize("content", [
    {"a": 7, "b": 3, "c": 7, "x": 5, "d": 3},  # the part of a name before __, as for openImg
    {"a__dog.jpg": 7, "b__cat.jpg": 3, "c__dog.jpg": 7, "d__cat.jpg": 3},
    OrderedDict({"a__dog": 7, "b__cat": 3, "sub/c__dog.jpg": 7, "d__cat": 3}),
])  # fmt: skip
def test_a_pickled_map_finds_samples_by_any_part_of_their_names(content: dict, tmp_path: Path) -> None:
    (tmp_path / "map").write_bytes(pickle.dumps(content, protocol=2))
    clients = with_client_map(data_of(), str(tmp_path / "map")).train_clients
    assert clients is not None and (clients[0] == clients[2]) and (clients[1] == clients[3]) and clients[0] > clients[1]


def test_a_csv_goes_by_names_or_by_order(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    file = tmp_path / "map.csv"
    file.write_text("client_id,sample_path,label_name,label_id\nzoe,b__cat.jpg,cat,1\nann,a__dog.jpg,dog,0\nzoe,d__cat.jpg,cat,1\n")
    named = with_client_map(data_of(), str(file))
    assert named.train_clients.tolist() == [1, 0, NOBODY, 0] and "1 of 4 training samples are not in it" in caplog.text
    assert with_client_map(data_of(None, 3), str(file)).train_clients.tolist() == [0, 1, 0]
    with pytest.raises(SpecError, match="has 3 samples, and the data set 4, without names"):
        with_client_map(data_of(None), str(file))
    with pytest.raises(SpecError, match="has none of the 4 training samples"):
        with_client_map(data_of(["v", "w", "x", "y"]), str(file))


def test_nothing_in_a_map_is_run(tmp_path: Path) -> None:
    class Command:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "touched"),)

    for content, message in ((Command(), "posix.mkdir"), ([1], "holds no"), ({"a": "b"}, "holds no")):
        (tmp_path / "map").write_bytes(pickle.dumps(content))
        with pytest.raises(SpecError, match=message):
            with_client_map(data_of(), str(tmp_path / "map"))
    assert not (tmp_path / "touched").exists()


def test_clients_stay_with_their_samples() -> None:
    """When some are held out; and who holds them is a part of what processes must agree on."""
    clients = torch.arange(40) // 4
    x = torch.arange(40.0)[:, None]
    data = Dataset(x, clients % 2, x, clients % 2, classes=2, train_clients=clients, train_names=np.arange(40).astype(str))
    left = hold_out(data, 0.25, 1)
    assert torch.equal(left.train_clients, left.train_x[:, 0].long() // 4) and len(left.train_clients) == 30
    assert left.train_names.astype(int).tolist() == left.train_x[:, 0].tolist()
    other = Dataset(x, clients % 2, x, clients % 2, classes=2, train_clients=clients.flip(0))
    assert digests(data)["train"] != digests(other)["train"] and digests(data)["test"] == digests(other)["test"]
