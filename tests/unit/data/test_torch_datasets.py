"""Users' torch Datasets: batches, labels, clients and random transforms."""

import random
from typing import Any

import numpy as np
import pytest
import torch
from torch.nn.utils.rnn import pad_sequence
from torch.testing import assert_close
from torch.utils import data as tud

from kuiper.attacks.adversary import Adversary
from kuiper.attacks.data import corrupt_inputs, label_flip
from kuiper.data import Dataset, hold_out
from kuiper.data.digest import digests
from kuiper.data.from_torch import as_dataset, from_torch
from kuiper.data.prefetch import with_prefetch
from kuiper.errors import SpecError
from kuiper.learner import Batches
from tests.support.datasets import Made, wrapped


def plain(i: int) -> Any:
    return torch.tensor([float(i)]), i % 3


def noisy(i: int) -> Any:
    return torch.tensor([i, torch.rand(()), np.random.rand(), random.random()]), i % 3


def ragged(i: int) -> Any:
    return torch.arange(1, 2 + i % 4), torch.arange(1 + i % 4)


def batches_of(data: Dataset, acts_on: str = "none", attack: Any = None) -> Batches:
    return Batches(data, np.array_split(np.arange(len(data.train)), 3), 4, 1, Adversary(np.array([1]), acts_on, attack, 1))


def walked(batches: Batches, nodes: list[int], numbers: range = range(1, 2)) -> list[Any]:
    return [list(walk) for walk in batches.walks(np.array(nodes), numbers)]


@pytest.mark.parametrize(("sample", "split"), [
    (lambda i: (np.full((2, 3, 3, 3), i, np.int16), i % 2), tuple),
    (lambda i: (torch.full((3, 4, 4), i).bfloat16(), torch.full((4, 4), i % 5)), tuple),
    (lambda i: (torch.ones(2) * i, torch.arange(3), torch.tensor(i / 2)), lambda b: (b[:2], b[2])),
    (lambda i: (torch.ones(2) * i, {"box": torch.ones(4) * i, "kind": i % 2}), tuple),
    (lambda i: {"image": torch.ones(2) * i, "path": f"{i}.png", "label": i % 2}, lambda b: (b["image"], b["label"])),
    (lambda i: {"ids": torch.arange(3) + i, "mask": torch.ones(3).bool(), "labels": i % 2}, lambda b: (b, b.pop("labels"))),
])
def test_batches_are_those_of_a_dataloader(sample: Any, split: Any) -> None:
    batches = batches_of(wrapped(sample))
    loader = tud.DataLoader(Made(sample), batch_sampler=batches.indices(np.array([2]), 1, 3).reshape(3, 4).tolist())
    expected = [split(batch) for batch in loader]
    assert_close(walked(batches, [2], range(1, 4))[0], expected, rtol=0, atol=0)
    assert_close(batches.stacked(np.array([2]), 2), tud.default_collate(expected[1:2]), rtol=0, atol=0)
    assert digests(batches.data) == digests(wrapped(sample)) != digests(wrapped(lambda i: sample(i + 2)))


def test_unequal_lengths_are_padded_and_padding_is_never_a_label() -> None:
    data = wrapped(ragged)
    inputs, targets = zip(*map(ragged, range(4)), strict=True)
    assert_close(data.train.take(np.arange(4)), (pad_sequence(inputs, True), pad_sequence(targets, True, -100)))
    assert (data.classes, data.vocabulary) == (4, 5)
    [[(_, honest)]], [[(_, flipped)]] = walked(batches_of(data), [1]), walked(batches_of(data, "labels", label_flip), [1])
    assert (honest == -100).any() and torch.equal(flipped, torch.where(honest == -100, -100, 3 - honest))
    with pytest.raises(SpecError, match="batched needs samples of one shape"):
        batches_of(data).stacked(np.arange(1), 1)


def test_a_dataloader_brings_its_collate_function_and_its_subset() -> None:
    def longest_first(samples: list[Any]) -> Any:
        texts, labels = zip(*sorted(samples, reverse=True), strict=True)
        return torch.tensor([[float(len(text))] for text in texts]), torch.tensor(labels)

    texts = Made(lambda i: ("a" * i, i % 3))
    samplers = (tud.SubsetRandomSampler(part) for part in (range(20), range(20, 24)))
    data = as_dataset([tud.DataLoader(texts, 7, sampler=sampler, collate_fn=longest_first) for sampler in samplers])
    assert data.labels.tolist() == [i % 3 for i in range(20)]
    assert data.test.take(np.arange(4))[0].flatten().tolist() == [23, 22, 21, 20]


def test_listed_labels_spare_a_pass_only_if_they_are_right(caplog: pytest.LogCaptureFixture) -> None:
    listed = [i % 6 for i in range(1500)]
    right = Made(plain, 1500, targets=listed, target_transform=lambda label: label % 3)
    joined = tud.ConcatDataset([tud.Subset(right, range(1499, 0, -2)), right])
    labels = from_torch(joined, Made(plain)).labels
    assert right.reads < 100 and labels.tolist() == [joined[i][1] for i in range(len(joined))]
    assert from_torch(Made(plain, 1500, targets=listed), Made(plain)).labels.tolist() == [i % 3 for i in range(1500)]
    listed[700] = 0
    assert from_torch(right, Made(plain)).train.take(np.array([700]))[1].item() == 1
    assert "other labels than" in caplog.text


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_random_transforms_depend_on_node_and_step_only() -> None:
    data = wrapped(noisy)
    together = walked(batches_of(data), [0, 1, 2], range(1, 6))
    draws = torch.stack([x[:, 1:] for walk in together for x, _ in walk])
    assert draws.unique().numel() == draws.numel()
    for workers in (0, 2):
        alone = batches_of(with_prefetch(data, workers))
        steps = [walked(alone, [1], range(step, step + 1))[0][0] for step in range(1, 6)]
        assert_close(steps, together[1], rtol=0, atol=0)
        assert_close(list(alone.data.test.batches(5)), list(data.test.batches(5)), rtol=0, atol=0)


def test_reading_leaves_the_global_generators_alone() -> None:
    source, draws = wrapped(noisy).train, []
    for reads in (False, True):
        for seed in (torch.manual_seed, np.random.seed, random.seed):
            seed(5)
        if reads:
            source.take(np.arange(3), 7)
        draws.append(noisy(0)[0])
    assert torch.equal(*draws)


def test_an_unseeded_generator_gets_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    first, second = (digests(wrapped(lambda i: (np.random.default_rng().random(2), i % 2))) for _ in range(2))
    assert first == second and "not reproducible" in caplog.text


def test_clients_and_labels_follow_their_samples_through_a_validation_split() -> None:
    named = Made(plain, client_ids=["b", "a"] * 12)
    data = hold_out(from_torch(tud.Subset(named, range(1, 21)), Made(plain, 2), test_clients=["b", "c"]), 0.25, 1)
    kept, held = (next(source.batches(99))[0].flatten().long() for source in (data.train, data.validation))
    assert len(held) == 5 and sorted([*kept.tolist(), *held.tolist()]) == list(range(1, 21))
    assert torch.equal(data.train_clients, 1 - kept % 2) and torch.equal(data.labels, kept % 3)
    assert data.test_clients.tolist() == [1, -1]
    assert from_torch([Made(plain, 2), Made(plain, 3)], named).train_clients.tolist() == [0, 0, 1, 1, 1]


def test_an_attack_on_inputs_changes_the_attackers_floats() -> None:
    data = wrapped(lambda i: (torch.ones(2), torch.tensor(i), i % 2))
    honest, attacked = walked(batches_of(data), [0, 1]), walked(batches_of(data, "inputs", corrupt_inputs), [0, 1])
    (values, ids), labels = honest[1][0]
    assert_close(attacked, [honest[0], [((values * -1e12, ids), labels)]])


@pytest.mark.parametrize(("train", "message"), [
    (tud.Subset(Made(lambda i: plain(i // (i - 7)), paths=[f"{i}.png" for i in range(24)]), range(5, 9)), r"sample 2 \(7.png\)"),
    (Made(plain, 0), "train set is empty"),
    (iter([]), "not a map-style"),
    (Made(lambda i: torch.ones(2)), "without a target"),
    (Made(lambda i: (object(), 0)), "ToTensor"),
    (Made(lambda i: (torch.ones(2), "cat")), "targets are not numbers"),
    (Made(lambda i: {"a": 1.0, "b": 0}), "cannot find"),
    (Made(lambda i: (torch.ones(2), torch.ones(1 + i))), "cannot be padded"),
    (Made(lambda i: (torch.ones(3, 4 + i, 5 + i), 0)), "Resize"),
    (Made(plain, class_to_idx={"ant": 0, "cat": 1}), "'cat' is number 1 in the train set and 0"),
    (tud.DataLoader(Made(plain), sampler=tud.DistributedSampler(range(24), 2, 0)), "DistributedSampler"),
])
def test_unusable_datasets_are_refused(train: Any, message: str) -> None:
    with pytest.raises(SpecError, match=message):
        as_dataset((train, Made(plain, class_to_idx={"cat": 0})))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_loader_processes_have_their_own_position_in_an_open_file(tmp_path) -> None:
    (tmp_path / "samples").write_bytes(bytes(range(256)))
    with open(tmp_path / "samples", "rb", buffering=0) as file:

        def read(i: int) -> Any:
            file.seek(i)
            return torch.tensor([float(file.read(1)[0])]), i % 3

        source = with_prefetch(wrapped(read), 2).train
        file.seek(200)
        assert torch.cat([x for x, _ in source.batches(2)]).flatten().tolist() == list(range(len(source)))
        assert file.read(1)[0] == 200
