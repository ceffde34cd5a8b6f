"""Built-in datasets on disk: the same samples as in memory, cached statistics, and files read only when needed."""

import os
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from PIL import Image
from torch.testing import assert_close

from kuiper.data import IGNORED, Dataset, hold_out, progress
from kuiper.data.datasets.client_images import femnist
from kuiper.data.datasets.image_folder import image_folder
from kuiper.data.datasets.npz import npz
from kuiper.data.digest import digests
from kuiper.data.make import CLIENTS, LAYOUTS, make
from kuiper.data.prefetch import with_prefetch
from kuiper.data.tokens import MASK
from kuiper.errors import SpecError
from tests.emulated_gpu import emulated_gpu
from tests.support.datasets import LIBRARIES, builder_of
from tests.support.node_scores import scores_at

HALF = {"mean": [0.5, 0.4, 0.3], "std": 0.25}


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("KUIPER_CACHE", str(tmp_path / "cache"))
    return tmp_path / "cache"


@pytest.fixture
def pixels(tmp_path: Path) -> np.ndarray:
    """Write an image folder; return its training pixels (n, c, h, w)."""
    values = np.random.default_rng(0).integers(3, 200, (2, 2, 5, 4, 4, 3), np.uint8)
    for part, label, number in np.ndindex(2, 2, 5):
        folder = tmp_path / ("train", "test")[part] / "ab"[label]
        folder.mkdir(parents=True, exist_ok=True)
        Image.fromarray(values[part, label, number]).save(folder / f"{number}.bmp")
    return values[0].reshape(10, 4, 4, 3).transpose(0, 3, 1, 2)


def contents(data: Dataset) -> list[Any]:
    sources = [source for source in (data.train, data.test, data.validation) if source is not None]
    return [[torch.cat(parts) for parts in zip(*source.batches(7), strict=True)] for source in sources]


def standardized(values: np.ndarray) -> torch.Tensor:
    values = values.astype(np.float64)
    return torch.tensor((values - values.mean((0, 2, 3), keepdims=True)) / values.std((0, 2, 3), keepdims=True)).float()


@pytest.mark.parametrize("layout", LAYOUTS)
def test_storage_does_not_change_results(layout: str, tmp_path: Path) -> None:
    pytest.importorskip(LIBRARIES.get(layout, "numpy"))
    builder, results = builder_of(make(layout, tmp_path / "data"), "validation=0.1"), []
    for storage in ["auto", "mmap"] + ["files"] * (layout in ("openimage", "femnist", "google_speech")):
        builder.conf["dataset"]["storage"] = storage
        learner, nodes = builder.learner(), np.arange(CLIENTS)
        assert learner.data.in_memory == (storage == "auto")
        theta = learner.model.theta.clone()
        updates = learner.updates(theta, nodes[1:3], 2, 2, builder.optimizer(learner), 1.0)
        results.append((contents(learner.data), updates, learner.evaluate(theta), scores_at(learner, theta, nodes)[1]))
        assert_close(results[-1], results[0], rtol=0, atol=0)


@pytest.mark.parametrize("storage", ["memory", "mmap", "files"])
def test_statistics_are_computed_or_given(storage: str, pixels: np.ndarray, tmp_path: Path) -> None:
    assert_close(contents(image_folder(1, str(tmp_path), 4, storage=storage))[0][0], standardized(pixels))
    expected = (torch.tensor(pixels) / 255 - torch.tensor(HALF["mean"]).view(3, 1, 1)) / 0.25
    assert_close(contents(image_folder(1, str(tmp_path), 4, normalize=HALF, storage=storage))[0][0], expected)


@pytest.mark.parametrize("storage", ["mmap", "files"])
def test_a_late_16_bit_image_keeps_its_levels(storage: str, pixels: np.ndarray, tmp_path: Path) -> None:
    for number in range(300):
        os.link(tmp_path / "train/a/0.bmp", tmp_path / f"train/a/copy{number}.bmp")
    Image.fromarray(np.arange(16, dtype=np.uint16).reshape(4, 4)).save(tmp_path / "train/b/ramp.png")
    found = contents(image_folder(1, str(tmp_path), 4, storage=storage))
    assert found[0][0][-1, 0].unique().numel() == 16
    assert_close(found, contents(image_folder(1, str(tmp_path), 4)), rtol=0, atol=0)


def test_the_cache_is_reused_until_a_file_changes(
    pixels: np.ndarray, tmp_path: Path, cache: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def load(decodes: bool) -> dict[str, str]:
        caplog.clear()
        data = image_folder(1, str(tmp_path), 4, storage="files")
        assert ("preparing data: decoding: 20 of 20 samples" in caplog.text) == decodes
        assert_close(contents(data)[0][0], standardized(pixels))
        return digests(data)

    monkeypatch.setattr(progress, "INTERVAL", 0)
    before = load(decodes=True)
    assert load(decodes=False) == before
    pixels[0] = 255
    Image.new("RGB", (4, 4), "white").save(tmp_path / "train/a/0.bmp")  # of the same size
    os.utime(tmp_path / "train/a/0.bmp", (1, 1))
    assert load(decodes=True) == load(decodes=False) != before
    [mean] = cache.rglob("mean_c")
    mean.write_bytes(b"cut")
    load(decodes=True)
    monkeypatch.setenv("KUIPER_CACHE", str(mean))
    load(decodes=True)
    assert "nothing is cached" in caplog.text


def test_large_images_are_read_when_needed(pixels: np.ndarray, tmp_path: Path, cache: Path) -> None:
    (tmp_path / "train/b/3.bmp").write_text("damaged")
    data = with_prefetch(image_folder(1, str(tmp_path), 1100, normalize=HALF, storage="auto"), 2)
    assert not data.in_memory and not cache.exists()
    with pytest.raises(SpecError, match=r"train/b/3\.bmp cannot be decoded"):
        list(data.train.subset(np.array([8])).batches(1))


def test_a_models_preprocessing_gets_the_whole_picture(pixels: np.ndarray, tmp_path: Path) -> None:
    data = image_folder(1, str(tmp_path), 2, preprocess=lambda image: torch.tensor(np.array(image)).permute(2, 0, 1) / 2)
    assert_close(contents(data)[0][0], torch.tensor(pixels) / 2)


def test_colour_is_read_as_luminance(pixels: np.ndarray, tmp_path: Path) -> None:
    for part in ("train", "test"):
        (tmp_path / f"{part}.csv").write_text("client_id,sample_path,label_name,label_id\n0,a/0.bmp,a,0\n0,b/0.bmp,b,1\n")
    grey = femnist(1, str(tmp_path), 4, normalize={"mean": 0, "std": 1}).train_x[:, 0] * 255
    np.testing.assert_allclose(grey, np.einsum("nchw,c->nhw", pixels[[0, 5]], [0.299, 0.587, 0.114]), atol=0.51)


def save_folder(path: Path, **arrays: np.ndarray) -> None:
    path.mkdir()
    for name, array in arrays.items():
        np.save(path / name, array)


@pytest.mark.parametrize("save", [np.savez, np.savez_compressed, save_folder])
@pytest.mark.parametrize(("dtype", "order"), [("u1", "C"), (">f8", "F")])
def test_arrays_are_mapped(save: Any, dtype: str, order: Any, tmp_path: Path) -> None:
    x, y = np.random.default_rng(0).uniform(0, 255, (20, 5, 6, 3)).astype(dtype, order), np.arange(20) % 3
    save(path := tmp_path / "set.npz", x_train=x, y_train=y, x_test=x[:9], y_test=y[:9])
    raw = x.transpose(0, 3, 1, 2).astype(np.float64)
    for options, expected in (
        ({}, standardized(raw)),
        ({"standardise": False}, torch.tensor(raw).float()),
        ({"normalize": {"mean": 100, "std": 50}}, torch.tensor(raw / 50 - 2).float()),
    ):
        mapped, loaded = (npz(1, str(path), channels_last=True, storage=one, **options) for one in ("mmap", "memory"))
        assert not mapped.in_memory
        assert_close(loaded.train_x, expected)
        assert_close(contents(mapped), contents(loaded), rtol=0, atol=0)


@pytest.mark.parametrize("wrong", [True, {"mean": 0}, HALF | {"std": 0}, HALF | {"std": [1, 1]}, HALF | {"mean": 124}])
def test_wrong_statistics_are_refused(wrong: Any, pixels: np.ndarray, tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=r"dataset\.normalize"):
        image_folder(1, str(tmp_path), normalize=wrong)


def test_a_spec_gives_statistics(tmp_path: Path) -> None:
    spec = make("femnist", tmp_path / "data")
    raw, shifted = (builder_of(spec, f"dataset.normalize={{mean: {mean}, std: 1}}").samples() for mean in (0, 0.5))
    assert raw.train_x.min() >= 0
    assert_close(shifted.train_x, raw.train_x - 0.5)


def test_validation_does_not_show_a_masked_model_its_targets() -> None:
    tokens = torch.full((200, 50), 7)
    data = hold_out(Dataset(tokens, tokens, tokens, tokens, 100, masked=0.2), 0.5, 1)
    scored = data.validation_y != IGNORED
    assert scored.float().mean() == pytest.approx(0.2, abs=0.03)
    assert (data.validation_x[scored] == MASK).float().mean() == pytest.approx(0.8, abs=0.05)


@pytest.mark.parametrize("engine", ["sequential", "batched"])
def test_only_batches_move_to_a_gpu(engine: str, tmp_path: Path) -> None:
    overrides = "dataset.storage=mmap", "dataset.augment=[random_crop]", "attack=label_flip", "num_byzantine=1"
    builder = builder_of(make("femnist", tmp_path / "data"), *overrides, f"engine={engine}")

    def results(device: str) -> Any:
        learner = builder.learner(device)
        theta, nodes = learner.model.theta.clone(), np.arange(CLIENTS)
        assert learner.data.train_y.is_cpu and learner.batches.stacked(nodes, 1)[0].device == theta.device
        return learner.gradients(theta, nodes, 1)[0].cpu(), learner.evaluate(theta), scores_at(learner, theta, nodes)[1]

    with emulated_gpu():
        found = results("cuda:0")
    assert_close(found, results("cpu"))
