"""`dataset: huggingface`, on folders that the library wrote or reads."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from kuiper.data.digest import digests
from kuiper.data.table.files import table
from kuiper.data.table.huggingface import huggingface
from kuiper.errors import SpecError
from tests.pretrained.frames import assert_matches, random_frames
from tests.pretrained.jobs import CLASSES, ROWS, builder, image_folder, text_table


@pytest.fixture
def datasets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    import datasets

    monkeypatch.setattr(datasets.config, "HF_DATASETS_CACHE", tmp_path / "cache")
    monkeypatch.setattr(datasets.config, "HF_UPDATE_DOWNLOAD_COUNTS", False)
    monkeypatch.setenv("KUIPER_CACHE", str(tmp_path / "cache"))
    return datasets


def read(folder: Path, model: Any = "mlp", **options: Any) -> Any:
    return builder(folder, model=model, dataset={"huggingface": {"name": str(folder / "set"), **options}}).dataset()


@pytest.mark.parametrize("storage", ["auto", "mmap"])
@pytest.mark.parametrize("layout", ["save_to_disk", "parquet"])
def test_it_has_the_samples_of_the_same_table(datasets, tmp_path, layout, storage) -> None:
    expected = builder(tmp_path, model="lstm", dataset=text_table(tmp_path, client="other")).dataset()
    rows = datasets.Dataset.from_list(ROWS)
    if layout == "save_to_disk":
        datasets.DatasetDict(train=rows, validation=rows).save_to_disk(tmp_path / "set")
    else:  # as a repository on the Hub
        for split in ("train", "validation"):
            rows.to_parquet(tmp_path / "set" / "data" / f"{split}-00000-of-00001.parquet")
    data = read(tmp_path, "lstm", text="text", client="other", length=12, test="validation", storage=storage)
    assert digests(data) == digests(expected)
    assert [data.names[number] for number in data.test.labels] == [row["label"] for row in ROWS]


def test_class_labels_keep_the_training_numbers_and_bad_splits_are_refused(datasets, tmp_path) -> None:
    def split(names: list[str], labels: list[int]) -> Any:
        rows = datasets.Dataset.from_dict({"x": [[1.0, 4.0], [3.0, 0.0]], "label": labels})
        return rows.cast_column("label", datasets.ClassLabel(names=names))

    splits = {"train": split(["yes", "no"], [0, 1]), "test": split(["no", "yes"], [0, 1]),
              "hidden": split(["yes", "no"], [-1, -1])}
    datasets.DatasetDict(splits).save_to_disk(tmp_path / "set")
    data = read(tmp_path)
    assert data.names == ("yes", "no") and data.train.labels.tolist() == [0, 1] and data.test.labels.tolist() == [1, 0]
    assert data.example[0].tolist() == [[-1, 1], [1, -1]]
    for options, message in [({"test": "hidden"}, "row 1: label is -1, which marks an unlabeled row"),
                             ({"test": "dev"}, "no rows in a split 'dev'"), ({"label": "y"}, "has no column 'y'"),
                             ({"image": "x"}, "does not hold images")]:
        with pytest.raises(SpecError, match=message):
            read(tmp_path, **options)


@pytest.mark.parametrize("pretrained", [False, True])
@pytest.mark.parametrize("embedded", [False, True])
def test_images_equal_those_of_image_folder(datasets, models, tmp_path, embedded, pretrained) -> None:
    root = tmp_path / ("files" if embedded else "set")
    image_folder(root)
    if embedded:
        datasets.load_dataset(str(root)).save_to_disk(tmp_path / "set")
    model = {"pretrained": {"name": str(models / "vit")}} if pretrained else "mlp"
    expected = builder(tmp_path, model=model, dataset={"image_folder": {"root": str(root)}}).dataset()
    data = read(tmp_path, model, image="image", storage="mmap" if embedded else "auto")
    torch.testing.assert_close(data.test.take(np.arange(12)), expected.test.take(np.arange(12)))
    assert list(data.names) == CLASSES


@pytest.mark.parametrize("seed", range(25))
def test_it_gives_the_dataset_of_the_frame(datasets, tmp_path, seed) -> None:
    train, test, options = random_frames(seed)
    (tmp_path / "set").mkdir()
    train.to_parquet(tmp_path / "set" / "train.parquet")
    test.to_parquet(tmp_path / "set" / "test.parquet")
    data = huggingface(1, str(tmp_path / "set"), **options)
    assert_matches(data, train, test, options)
    assert digests(data) == digests(table(1, "train.parquet", "test.parquet", str(tmp_path / "set"), **options))
