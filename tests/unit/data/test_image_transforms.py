"""Black padding, Cutout and inline transforms, against torchvision on the raw pixels."""

from importlib import import_module

import numpy as np
import pytest
import torch

from kuiper import random
from kuiper.boundary.seeding import seeded
from kuiper.data import Dataset
from kuiper.data.augment import cutout
from kuiper.data.image_transforms import with_transforms
from kuiper.errors import SpecError
from kuiper.models._torchvision import import_torchvision
from tests.laws.own_jobs import configure
from tests.support.building import PartBuilder

T = import_torchvision().transforms
import_module("torchvision.transforms.v2")
PIXELS = torch.from_numpy(np.random.default_rng(0).integers(20, 256, (16, 3, 32, 32), np.uint8))
NORMALIZE = T.Normalize(PIXELS.double().mean((0, 2, 3)), PIXELS.double().std((0, 2, 3), correction=0))


def inline(name, **arguments):
    return {"_target_": f"torchvision.transforms.{name}", **arguments}


def batch(folder, *augment, storage="auto"):
    """Return the third batch of node 1, and its raw images."""
    y = np.arange(16) % 2
    np.savez(folder / "x.npz", x_train=PIXELS.numpy(), y_train=y, x_test=PIXELS.numpy(), y_test=y)
    dataset = {"npz": {"path": str(folder / "x.npz"), "augment": list(augment), "storage": storage}}
    builder = PartBuilder(configure(folder, {"dataset": dataset, "model": "softmax", "num_workers": 2}))
    batches, node = builder.learner().batches, np.array([1])
    [[(alone, _)]] = batches.walks(node, range(3, 4))
    assert torch.equal(batches.stacked(np.arange(2), 3)[0][1], alone)
    return alone, PIXELS[batches.indices(node, 3)[0]]


def assert_close(found, images):
    torch.testing.assert_close(found, torch.stack(images), atol=1e-3, rtol=0)


@pytest.mark.parametrize("storage", ["memory", "mmap"])
def test_random_crop_black_is_torchvisions_crop_before_normalize(storage, tmp_path):
    found, raw = batch(tmp_path, "random_crop_black", storage=storage)
    corners = (9 * random.uniforms(1, "augment random_crop_black", 1, 3, np.arange(8)[:, None], np.arange(2))).astype(int)
    assert_close(found, [NORMALIZE(T.functional.crop(T.Pad(4)(image), *corner, 32, 32).float()) for image, corner in zip(raw, corners)])


def test_cutout_erases_a_square_that_ends_at_the_border():
    centres, images = torch.tensor([[0, 31], [16, 9], [31, 3]]), PIXELS[:3].float()
    boxes = [(0, 23, 8, 9), (8, 1, 16, 16), (23, 0, 9, 11)]
    assert_close(cutout(images, (centres + 0.5) / 32), [T.functional.erase(image, *box, 0) for image, box in zip(images, boxes)])


@pytest.mark.parametrize("name, arguments", [
    ("RandomRotation", {"degrees": 10, "fill": 128}), ("ColorJitter", {"brightness": 0.4, "hue": 0.1}), ("AutoAugment", {}),
    ("RandomCrop", {"size": 32, "padding": 4, "padding_mode": "reflect"}), ("RandomErasing", {}), ("v2.RandAugment", {}),
])
def test_a_transform_equals_torchvisions_pipeline(name, arguments, tmp_path):
    found, raw = batch(tmp_path, inline(name, **arguments))
    transform = getattr(T.v2 if "." in name else T, name.removeprefix("v2."))(**arguments)
    steps = [torch.Tensor.float, NORMALIZE]
    pipeline = T.Compose([*steps, transform] if name == "RandomErasing" else [transform, *steps])
    with seeded(int(random.keys(1, "augment transform", 1, 3, 0))):
        assert_close(found, [pipeline(image) for image in raw])


def test_the_white_of_digits_is_that_of_torchvision(tmp_path):
    builder = PartBuilder(configure(tmp_path, {"dataset": {"digits": {"augment": [inline("RandomInvert", p=1)]}}, "model": "softmax"}))
    data = builder.learner().batches.data
    images, [invert] = data.train_x[:8], data.augment
    torch.testing.assert_close(invert(images, 0), data.train_x.max() + data.train_x.min() - images, atol=0.01, rtol=0)


def test_transforms_can_be_nested_or_functions_and_act_in_order(tmp_path):
    nested = inline("RandomApply", transforms=[inline("RandomVerticalFlip", p=1)], p=1)
    found, raw = batch(tmp_path, nested, inline("functional.rotate", angle=90, _partial_=True))
    assert_close(found, [NORMALIZE(image.flip(1).rot90(1, (1, 2)).float()) for image in raw])


def test_black_follows_the_preprocessing_of_a_pretrained_model():
    x, y = torch.zeros(2, 3, 8, 8), torch.arange(2)
    preprocess = T.Compose([T.ToTensor(), T.Normalize([0.5, 0.2, 0], [0.25, 0.2, 1])])
    data = with_transforms(Dataset(x, y, x, y, 2, ("random_crop_black",)), None, preprocess)
    assert data._black.flatten().tolist() == pytest.approx([-2, -1, 0])


@pytest.mark.parametrize("entry, says", [
    (inline("Resize", size=16), r"\[3, 16, 16\]"), (inline("Normalize", mean=0, std=1), "ToTensor"), (inline("AutoAugment", policy="cifar"), "cifar10"),
    (inline("Normalize", mean=[0, 0], std=1), "channel"), (inline("Normalize", mean="(0.5,)", std=1), "numbers"),
    (inline("RandomRotation"), "degrees"), ({"_target_": "math.floor"}, "allow"), ({"cutout": 8}, "augment"), ("cutuot", "'cutout'"),
], ids=str)
def test_a_wrong_entry_is_refused_before_training(entry, says, tmp_path):
    with pytest.raises(SpecError, match=says):
        batch(tmp_path, entry)


STATISTICS = {"mean": [0.5, 0.4, 0.3], "std": [0.2, 0.25, 0.5]}
END, PLAIN_END = [inline("ToTensor"), inline("Normalize", **STATISTICS)], [T.ToTensor(), T.Normalize(**STATISTICS)]
PASTED = {
    "plain": (END, PLAIN_END),
    "crop": ([inline("Pad", padding=4), inline("RandomCrop", size=32), *END, inline("RandomErasing")],
             [T.Pad(4), T.RandomCrop(32), *PLAIN_END, T.RandomErasing()]),
    "enums": ([inline("AutoAugment", _args_=["AutoAugmentPolicy.CIFAR10"]), inline("RandomRotation", degrees=10, interpolation="bilinear"), *END],
              [T.AutoAugment(T.AutoAugmentPolicy.CIFAR10), T.RandomRotation(10, T.InterpolationMode.BILINEAR), *PLAIN_END]),
    "from arrays": ([inline("ToPILImage"), inline("ColorJitter", hue=0.2), *END], [T.ColorJitter(hue=0.2), *PLAIN_END]),
    "twice": ([END[0], inline("RandomErasing"), inline("ToPILImage"), *END], [T.ToTensor(), T.RandomErasing(), T.ToPILImage(), *PLAIN_END]),
    "floats": ([END[0], inline("v2.GaussianNoise")], [T.ToTensor(), T.v2.GaussianNoise(), lambda image: NORMALIZE(255 * image)]),
    "v2": ([inline("v2.ToImage"), inline("v2.ToDtype", dtype="torch.float32", scale=True), inline("v2.Normalize", **STATISTICS)], PLAIN_END),
}


@pytest.mark.parametrize("composed", [False, True])
@pytest.mark.parametrize("name", PASTED)
def test_a_pasted_list_equals_torchvision_on_pil_images(name, composed, tmp_path):
    entries, steps = PASTED[name]
    found, raw = batch(tmp_path, *([inline("Compose", transforms=entries)] if composed else entries))
    with seeded(int(random.keys(1, "augment transform", 1, 3, 0))):
        assert_close(found, [T.Compose([T.ToPILImage(), *steps])(image) for image in raw])


def test_erasing_is_the_same_within_compose(tmp_path):
    erase = inline("RandomErasing", p=1, value="random")
    assert torch.equal(batch(tmp_path, erase)[0], batch(tmp_path, inline("Compose", transforms=[erase]))[0])


@pytest.mark.parametrize("storage", ["memory", "mmap"])
@pytest.mark.parametrize("white", [1, 255])
def test_normalize_replaces_the_normalization_of_both_sets(white, storage, tmp_path):
    x, y = (PIXELS if white == 255 else PIXELS / 255).numpy(), np.arange(16) % 2
    np.savez(tmp_path / "x.npz", x_train=x, y_train=y, x_test=x, y_test=y)
    dataset = {"npz": {"path": str(tmp_path / "x.npz"), "augment": END if white == 255 else END[1:], "storage": storage}}
    config = configure(tmp_path, {"dataset": dataset, "model": "softmax", "num_workers": 2})
    builder = PartBuilder(config)
    data = builder.learner().batches.data
    for source in (data.train, data.test):
        assert_close(source.take(np.arange(16))[0], list(PLAIN_END[1](PIXELS / 255)))
    assert not data.augment and data._preprocessing["std"] == pytest.approx([white * each for each in STATISTICS["std"]])
