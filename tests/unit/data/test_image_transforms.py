"""Black padding, Cutout and inline transforms, against torchvision on the raw pixels."""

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
from kuiper.runtime.build import Builder
from tests.laws.own_jobs import configure

T = import_torchvision().transforms
PIXELS = torch.from_numpy(np.random.default_rng(0).integers(20, 256, (16, 3, 32, 32), np.uint8))
NORMALIZE = T.Normalize(PIXELS.double().mean((0, 2, 3)), PIXELS.double().std((0, 2, 3), correction=0))


def inline(name, **arguments):
    return {"_target_": f"torchvision.transforms.{name}", **arguments}


def batch(folder, *augment, storage="auto"):
    """Return the third batch of node 1, and its raw images."""
    y = np.arange(16) % 2
    np.savez(folder / "x.npz", x_train=PIXELS.numpy(), y_train=y, x_test=PIXELS.numpy(), y_test=y)
    dataset = {"npz": {"path": str(folder / "x.npz"), "augment": list(augment), "storage": storage}}
    builder = Builder(configure(folder, {"dataset": dataset, "model": "softmax", "num_workers": 2}))
    batches, node = builder.learner(builder.adversary(), "cpu").batches, np.array([1])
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
    builder = Builder(configure(tmp_path, {"dataset": {"digits": {"augment": [inline("RandomInvert", p=1)]}}, "model": "softmax"}))
    data = builder.learner(builder.adversary(), "cpu").batches.data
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
    (inline("Resize", size=16), r"\[3, 16, 16\]"), (inline("Normalize", mean=0, std=1), "normalizes"), (inline("ToTensor"), "converts"),
    (inline("RandomRotation"), "degrees"), ({"_target_": "math.floor"}, "allow"), ({"cutout": 8}, "augment"), ("cutuot", "'cutout'"),
], ids=str)
def test_a_wrong_entry_is_refused_before_training(entry, says, tmp_path):
    with pytest.raises(SpecError, match=says):
        batch(tmp_path, entry)
