"""Whole batches of torchvision's in-memory Datasets and of TensorDataset, compared with those of a DataLoader."""

import functools
import tracemalloc
import warnings
from typing import Any

import numpy as np
import pytest
import torch
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st
from torch.utils import data as tud

from kuiper.data import batch_transforms
from kuiper.data.batch_reader import read_batch
from kuiper.data.from_torch import as_own_dataset, from_torch
from kuiper.data.whole_batch import whole_batch
from kuiper.errors import SpecError
from kuiper.models._torchvision import import_torchvision

vision = import_torchvision()
from torchvision import transforms as v1  # noqa: E402
from torchvision.transforms import v2  # noqa: E402

COUNT, HEIGHT, WIDTH = 12, 7, 9
GREY, COLOUR = ("MNIST", "FashionMNIST", "KMNIST", "EMNIST", "QMNIST"), ("CIFAR10", "CIFAR100", "SVHN")
WHOLE, TO_TENSOR = "in whole batches", v1.ToTensor()


def images(kind: Any = "CIFAR10", transform: Any = TO_TENSOR, seed: int = 0, count: int = COUNT, **attributes: Any) -> Any:
    """Return a Dataset of torchvision's with random contents, in the types that its constructor reads from the files."""
    made = object.__new__(getattr(vision.datasets, kind) if isinstance(kind, str) else kind)
    rng = np.random.default_rng(seed)
    pixels, labels = rng.integers(256, size=(count, HEIGHT, WIDTH, 3), dtype=np.uint8), rng.integers(3, size=(count, 8))
    if isinstance(made, vision.datasets.MNIST):
        made.data, made.targets = torch.from_numpy(pixels[..., 0]), torch.from_numpy(labels if kind == "QMNIST" else labels[:, 0])
    elif kind == "SVHN":
        made.data, made.labels = pixels.transpose(0, 3, 1, 2), labels[:, 0]
    else:
        made.data, made.targets = pixels, labels[:, 0].tolist()
    vars(made).update({"transform": transform, "target_transform": None, "compat": True} | attributes)
    vars(made).update(root=None, train=True, split="train", what="train")  # for repr
    return made


@st.composite
def pipelines(draw: Any, channels: int, dtype: torch.dtype) -> Any:
    """Crops and flips before and after each conversion, of both versions. All results are 5 x 6."""
    size, version = [HEIGHT, WIDTH], st.sampled_from([v1, v2])

    def crop(is_float: bool, last: bool = False) -> Any:
        padding = draw(st.none() | st.integers(0, 3) | st.sampled_from([1, 2, 4]).flatmap(lambda n: st.tuples(*[st.integers(0, 3)] * n)))
        left, top, right, bottom = (list(padding if isinstance(padding, tuple) else [padding or 0]) * 4)[:4]
        largest = size[0] + top + bottom, size[1] + left + right
        size[:] = (5, 6) if last else (draw(st.just(most) | st.integers(least, most)) for least, most in zip((5, 6), largest))
        fill = draw(st.sampled_from([0, -0.3, 2]) if is_float else st.sampled_from([0, 77, 255]))
        mode = draw(st.sampled_from(["constant", "edge", "reflect", "symmetric"]))
        return draw(version).RandomCrop(tuple(size), padding, draw(st.booleans()), fill, mode)

    def moves(is_float: bool) -> list[Any]:
        names = draw(st.lists(st.sampled_from(["crop", "RandomHorizontalFlip", "RandomVerticalFlip"]), max_size=2))
        return [crop(is_float) if name == "crop" else getattr(draw(version), name)(draw(st.sampled_from([0, 0.3, 0.5, 1]))) for name in names]

    steps = moves(False)
    if dtype is torch.float32 and draw(st.booleans()):
        with warnings.catch_warnings(action="ignore"):  # v2's is deprecated
            steps += [draw(version).ToTensor()]
    else:
        steps += [draw(st.sampled_from([v2.ToImage, v2.PILToTensor, v1.PILToTensor]))(), *moves(False), v2.ToDtype(dtype, draw(st.booleans()))]
    steps += moves(True)
    for count in draw(st.lists(st.sampled_from([1, channels]), max_size=2)):
        mean, std = (draw(st.lists(st.floats(0.1, 2), min_size=count, max_size=count)) for _ in range(2))
        steps += [draw(version).Normalize(mean, std, draw(st.booleans()))]
    steps += [crop(True, last=True), *[v2.ToPureTensor()][: draw(st.integers(0, 1))]]
    cut = draw(st.integers(1, len(steps)))
    return draw(version).Compose([draw(version).Compose(steps[:cut]), *steps[cut:]])


@st.composite
def datasets(draw: Any) -> Any:
    channels, dtype = draw(st.sampled_from([1, 3])), draw(st.sampled_from([torch.float32, torch.float32, torch.float64]))

    def part(depth: int) -> Any:
        kind, seed = draw(st.sampled_from(["images", "images", "tensors", *["subset", "concat"] * depth])), draw(st.integers(0, 9))
        if kind == "images":
            return images(draw(st.sampled_from(GREY if channels == 1 else COLOUR)), draw(pipelines(channels, dtype)), seed)
        if kind == "tensors":
            values = torch.rand(COUNT, 5, 6, channels, dtype=dtype, generator=torch.Generator().manual_seed(seed))
            return tud.TensorDataset(values.permute(0, 3, 1, 2), torch.arange(COUNT) % 3)
        if kind == "concat":
            return tud.ConcatDataset([part(depth - 1) for _ in range(draw(st.integers(1, 3)))])
        whole = part(depth - 1)
        indices = draw(st.lists(st.integers(-len(whole), len(whole) - 1), min_size=1, max_size=9))
        return tud.Subset(whole, draw(st.sampled_from([list, np.array, torch.tensor]))(indices))

    return part(2)


def loaded(dataset: Any, indices: list[int], key: int) -> tuple[Any, torch.Tensor]:
    """Return a DataLoader's batch, and the state of torch's generator after it."""
    def collate(samples: list[Any]) -> Any:  # the default cannot mix the labels of a TensorDataset with integers
        return tud.default_collate([tuple(map(torch.as_tensor, sample)) for sample in samples])

    batches = iter(tud.DataLoader(dataset, batch_sampler=[indices], collate_fn=collate))
    torch.manual_seed(key)
    return next(batches), torch.get_rng_state()


def assert_same(found: Any, expected: Any) -> None:
    for ours, theirs in zip(found, expected, strict=True):
        assert (type(ours), ours.dtype, ours.shape, ours.stride()) == (torch.Tensor, theirs.dtype, theirs.shape, theirs.stride())
        assert ours.numpy().tobytes() == theirs.numpy().tobytes() and ours.data_ptr() % 64 == 0


def check_batches(dataset: Any, picks: list[int], key: int) -> None:
    indices = [pick % len(dataset) for pick in picks]
    source = from_torch(dataset, dataset).train
    assert source.reading == WHOLE
    expected, state = loaded(dataset, indices, key)
    items, generator = read_batch(dataset, np.array(indices), key)
    assert_same(items, expected)
    assert torch.equal((generator or torch.Generator().manual_seed(key)).get_state(), state)
    items[0].zero_()  # the caller may write to a batch
    assert_same(source.take(np.array(indices), key), expected)


CASES = datasets(), st.lists(st.integers(0, 999), min_size=1, max_size=40), st.integers(0, 2**63 - 1)
USUAL = v1.Compose([v1.RandomCrop((HEIGHT, WIDTH), 4), v1.RandomHorizontalFlip(), v1.ToTensor(), v1.Normalize(0.47, 0.25)])


@settings(max_examples=60, deadline=None, derandomize=True, phases=[Phase.explicit, Phase.generate])
@given(*CASES)
@example(images("CIFAR10", USUAL), list(range(1000)), 1)
def test_random_pipelines_give_the_batches_of_a_dataloader(dataset: Any, picks: list[int], key: int) -> None:
    check_batches(dataset, picks, key)


@settings(max_examples=600, deadline=None, derandomize=True, phases=[Phase.generate])
@given(*CASES)
def test_many_random_pipelines(dataset: Any, picks: list[int], key: int) -> None:
    check_batches(dataset, picks, key)


@pytest.mark.parametrize("tensors", [1, 2, 3])
def test_the_users_step_gets_the_whole_tuple_of_a_tensor_dataset(tensors: int) -> None:
    dataset = tud.TensorDataset(*(torch.rand(9, 2), torch.arange(9).int(), torch.rand(9).double())[:tensors])
    source = as_own_dataset(dataset, "train", _whole=True).train
    assert source.reading == WHOLE
    assert_same(whole_batch(*source.take(np.array([4, 0, 4]))), loaded(dataset, [4, 0, 4], 0)[0])


class Inverted(vision.datasets.CIFAR10):
    """Its last sample differs, which no trial batch needs to contain."""

    @functools.wraps(vision.datasets.CIFAR10.__getitem__)
    def __getitem__(self, index: int) -> Any:
        image, label = super().__getitem__(index)
        return 1 - image if index == 11 else image, label


class Shorter(vision.datasets.CIFAR10):
    def __len__(self) -> int:
        return 5


class ToTensor(v1.ToTensor):
    pass


def hooked() -> Any:
    flip = v1.RandomHorizontalFlip()
    flip.register_forward_hook(lambda *_: None)
    return flip


def after_to_tensor(*more: Any) -> Any:
    return images(transform=v1.Compose([v1.ToTensor(), *more]))


@pytest.mark.parametrize(("dataset", "reason"), [
    (images(Inverted), "Inverted is not a known"),
    (tud.ConcatDataset([images(), tud.Subset(images(Shorter), [1])]), "Shorter is not a known"),
    (images(transform=ToTensor()), "ToTensor is not one of torchvision's"),
    (after_to_tensor(torch.neg), "neg is not one of"),
    (after_to_tensor(v1.Lambda(torch.neg)), "Lambda"),
    (after_to_tensor(hooked()), "a hook"),
    (after_to_tensor(v2.RandomErasing()), "RandomErasing has no batch form"),
    (after_to_tensor(v1.RandomCrop(10, pad_if_needed=True)), "larger than the padded image"),
    (images(transform=v1.Compose([v1.RandomCrop(5, 2, fill=(1, 2, 3)), v1.ToTensor()])), "fill=(1, 2, 3)"),
    (images(target_transform=lambda label: 2 - label), "target_transform"),
    (tud.ConcatDataset([images(), tud.TensorDataset(torch.rand(2, 3, HEIGHT, WIDTH).double(), torch.arange(2))]), "differ in shape or dtype"),
])
def test_an_unknown_part_is_named_and_read_by_sample(dataset: Any, reason: str) -> None:
    source, indices = from_torch(dataset, dataset).train, list(range(len(dataset)))
    assert source.reading.startswith("one at a time, because") and reason in source.reading
    assert torch.equal(source.take(np.array(indices), 5)[0], torch.stack([(torch.manual_seed(5) if not at else 0, dataset[at])[1][0] for at in indices]))


@pytest.mark.parametrize("fault", ["values", "strides", "draws"])
def test_a_torchvision_that_computes_otherwise_is_noticed(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    normalize = v1.functional.normalize
    if fault == "strides":
        monkeypatch.setattr(batch_transforms, "_normalize", lambda *given: normalize(given[2], *given[:2]).mT.contiguous().mT)
    else:
        other = {"values": lambda x: x.nextafter(x + 1), "draws": lambda x: x + 0 * torch.rand(())}[fault]
        monkeypatch.setattr(v1.functional, "normalize", lambda *given: other(normalize(*given)))
    dataset = after_to_tensor(v1.Normalize(0.5, 0.2))
    source = from_torch(dataset, dataset).train
    assert "a trial batch differs" in source.reading
    assert_same(source.take(np.arange(3), 1), loaded(dataset, [0, 1, 2], 1)[0])


def test_later_changes_to_the_dataset_take_effect() -> None:
    dataset = images()
    source = from_torch(dataset, dataset).train
    for transform in (USUAL, v1.Compose([USUAL, torch.neg])):
        dataset.transform, dataset.targets = transform, dataset.targets[::-1]
        assert_same(source.take(np.arange(COUNT), 3), loaded(dataset, list(range(COUNT)), 3)[0])


@pytest.mark.parametrize(("dataset", "message"), [
    (images(transform=None), "ToTensor"),
    (after_to_tensor(v1.Normalize(0, 0)), "sample 0 cannot be read: ValueError"),
    (tud.Subset(images(), [0, COUNT]), "sample 1 cannot be read: IndexError"),
])
def test_a_faulty_dataset_keeps_its_error(dataset: Any, message: str) -> None:
    with pytest.raises(SpecError, match=message):
        from_torch(dataset, dataset)


def test_no_sample_is_read_alone_and_the_data_is_not_copied(monkeypatch: pytest.MonkeyPatch) -> None:
    dataset, sizes = images(transform=USUAL, count=30_000), [0]

    class Sizes(torch.overrides.TorchFunctionMode):
        def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            result = function(*args, **(kwargs or {}))
            sizes.append(result.nbytes if torch.is_tensor(result) else 0)
            return result

    tracemalloc.start()  # it sees NumPy's arrays
    with Sizes():
        source = from_torch(dataset, dataset).train
        monkeypatch.setattr(v1.functional, "to_tensor", None)
        assert len(source.take(np.arange(32))[0]) == 32
    sizes.append(tracemalloc.get_traced_memory()[1])
    tracemalloc.stop()
    assert max(sizes) < dataset.data.nbytes / 2
