"""A wrapper Dataset reads `local_data` one index at a time. It gets what a DataLoader over the Dataset would give."""

import random
import sys

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, Subset, TensorDataset, default_collate

from kuiper.boundary.seeding import SampleSeeds, global_states, seeded
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.data import single_samples
from kuiper.learner.user_code import dataset_edits, local_data, own_samples
from kuiper.random import keys
from tests.support.building import PartBuilder
from tests.support.jobs import write_spec

HERE = "tests.laws.boundary.test_single_reads"
SIZE = 140  # Of a node's 70 samples, the first one is read alone, and the others may come from the stacked shard.


class Own:
    def __init__(self, sample):
        self.sample = sample

    def __len__(self):
        return SIZE

    def __getitem__(self, index):
        return self.sample(index)


def images(*random_transforms):
    from kuiper.models._torchvision import import_torchvision

    vision = import_torchvision()
    made, transforms = object.__new__(vision.datasets.MNIST), vision.transforms
    parts = [*(getattr(transforms, name)() for name in random_transforms), transforms.ToTensor(), transforms.Normalize(0.1, 0.3)]
    vars(made).update(data=(255 * X[:, 0]).byte(), targets=Y, transform=transforms.Compose(parts), target_transform=None)
    return made


X, Y = torch.rand(SIZE, 3, 4, 5, generator=torch.Generator().manual_seed(0)), torch.arange(SIZE) % 3
SETS = {
    "tensors": lambda: Subset(TensorDataset(X, X[:, 0, 0].half(), Y.int()), range(SIZE - 1, -1, -1)),
    "images": images,
    "random images": lambda: images("RandomHorizontalFlip"),
    "own": lambda: Own(lambda at: (X[at], Y[at])),
    "arrays": lambda: Own(lambda at: (X.numpy()[at], np.float32(at), np.int32(at), at % 3)),
    "doubles": lambda: Own(lambda at: (X[at].double(), at % 3)),
    "dicts": lambda: Own(lambda at: {"label": at % 3, "x": X[at].mT, "mask": X[at] > 0.5}),
    "noise": lambda: Own(lambda at: (X[at] + torch.rand(()) + random.random() + np.random.rand(), at % 3)),
}


def data(kind):
    return SETS[kind](), SETS[kind](), {0: range(SIZE // 2), 1: range(SIZE // 2, SIZE)}


def client(model, batches, local_data):
    raise AssertionError("no model is built")


def of_second_node(folder, kind, are_own=False):
    conf = {"own_samples": are_own, "algorithm": {"fedavg": {"clients_per_round": 2}}, "num_workers": 2, "rounds": 1, "seed": 0, "partition": "natural", "model": "softmax", "batch_size": 4,
            "dataset": {"_target_": f"{HERE}.data", "kind": kind}, "local_update": {"_target_": f"{HERE}.client"}}
    builder = PartBuilder(compose(load(write_spec(folder, "job", conf, 0, allow=["tests"]), [], simulate=True), True, "run"))
    return own_samples.of_node(builder.batches(), 1, 3)


def items(sample):
    return list(sample.values()) if isinstance(sample, dict) else list(sample)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("limit", [1 << 28, 0], ids=["small", "too large to stack"])
@pytest.mark.parametrize("kind", SETS)
def test_single_reads_give_copies_of_the_datasets_samples(kind, limit, tmp_path, monkeypatch):
    monkeypatch.setattr(single_samples, "SMALL_BYTES", limit)
    monkeypatch.setattr(local_data, "ON_READ", [lambda count, length: counts.append((count, length))])
    singly, in_batches, dataset, counts = of_second_node(tmp_path, kind), of_second_node(tmp_path, kind), SETS[kind](), []
    before = global_states()
    for read, position in enumerate([5, 5, 0, 69, 5, -1]):
        found, [batched] = singly[position], in_batches.__getitems__([position])
        with seeded(int(keys(0, "local data 3", 1, read))):
            expected = default_collate([dataset[SIZE // 2 + position % 70]])
        assert type(found) is type(batched)
        torch.testing.assert_close(items(found), [each[0] for each in items(expected)], rtol=0, atol=0)
        assert [each.stride() for each in items(found)] == [each.stride() for each in items(batched)]
        for each in items(found):
            each.zero_()
    assert counts == [(1, 70)] * 12 and global_states() == before
    with pytest.raises(IndexError):
        singly[70]


@pytest.fixture
def one_call():
    yield
    local_data.end_call()
    dataset_edits.forget()


@pytest.mark.parametrize("read", [list, lambda data: list(DataLoader(data, 16, shuffle=True, collate_fn=list))], ids=["singly", "in batches"])
@pytest.mark.parametrize("kind", ["images", "random images"])
def test_own_images_are_transformed_at_once_with_the_datasets_values_types_and_draws(kind, read, tmp_path, one_call):
    own, calls = of_second_node(tmp_path, kind, are_own=True), []
    with seeded(3):
        expected, state = read(Subset(SETS[kind](), range(SIZE // 2, SIZE))), global_states()
    getitem = type(own.dataset).__getitem__.__code__
    sys.setprofile(lambda frame, event, _: event == "call" and frame.f_code is getitem and calls.append(1))
    try:
        with seeded(3):
            found = read(own)
            assert global_states() == state
    finally:
        sys.setprofile(None)
    torch.testing.assert_close(found, expected, rtol=0, atol=0)
    samples = found if read is list else [sample for batch in found for sample in batch]
    assert {tuple(map(type, each)) for each in samples} == {(torch.Tensor, int)}
    assert len(calls) == (0 if read is not list else 70 if kind == "random images" else 1)


@pytest.mark.parametrize("edit", [
    lambda data: data.data.numpy().fill(9), lambda data: setattr(data, "targets", Y + 1), lambda data: data.transform.transforms.pop(),
    lambda data: setattr(data, "target_transform", str),
], ids=["pixels", "labels", "transform", "target_transform"])
def test_own_images_follow_an_edit_within_a_call(edit, tmp_path, one_call):
    own = of_second_node(tmp_path, "images", are_own=True)
    for image, _ in own:
        image.zero_()
    assert torch.equal(own[5][0], own.dataset[75][0])
    edit(own.dataset)
    for image, label in (own[5], own.__getitems__([5, 6])[0]):
        assert torch.equal(image, own.dataset[75][0]) and label == own.dataset[75][1]


def test_a_call_that_follows_sees_a_changed_dataset(tmp_path):
    own = of_second_node(tmp_path, "images")
    assert [int(own[0][1]) for _ in range(3)] == [70 % 3] * 3
    local_data.end_call()
    own._read.source.dataset.targets = Y + 1
    assert [int(own[0][1]) for _ in range(3)] == [70 % 3 + 1] * 3


@pytest.mark.parametrize("draw", [random.random, lambda: random.gauss(0, 1), np.random.randn, lambda: float(torch.rand(()))])
def test_a_draw_that_only_a_late_sample_makes_is_keyed(draw):
    seeds = SampleSeeds()
    draw()  # A normal draw leaves a second one outside the generator.
    before = global_states()
    found = [seeds.read(lambda at: draw() if at == 2 else 0.0, [at], [7 + at])[0] for at in range(3)]
    with seeded(9):
        assert found == [0.0, 0.0, draw()]
    assert global_states() == before
