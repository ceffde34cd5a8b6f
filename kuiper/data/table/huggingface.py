"""`dataset: huggingface`: two splits of a dataset of the `datasets` library, from the Hub or a folder."""

import importlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from kuiper.data.dataset import Dataset
from kuiper.data.table.images import arrow_files, image_column
from kuiper.data.table.options import Options, numeric_columns
from kuiper.data.table.samples import targets_of, to_dataset
from kuiper.data.table.store import Layout, Store
from kuiper.errors import SpecError
from kuiper.files.cells import MISSING, Origin, Table
from kuiper.files.columns import is_unnamed
from kuiper.files.messages import FileError, for_key
from kuiper.files.records import index_columns
from kuiper.files.user_paths import in_full, is_path
from kuiper.models.pretrained.preprocessor import Preprocessor

_ROWS = 1024  # converted at once
_SAVED = "dataset_dict.json"  # marks a folder that `save_to_disk` wrote


def huggingface(
    seed: int,
    name: str,
    subset: str | None = None,
    revision: str | None = None,
    train: str = "train",
    test: str = "test",
    size: int = 32,
    normalize: Mapping[str, Any] | None = None,
    augment: Sequence[str] = (),
    preprocessor: Preprocessor | None = None,
    targets: str = "classes",
    _saved: Mapping[str, Any] | None = None,
    **columns: Any,
) -> Dataset:
    """Read texts, images or numeric features, with their labels and clients.

    Args:
        seed: of the job, which keys masked tokens.
        name: repository on the Hub, a folder of data files, or a folder that `DatasetDict.save_to_disk` wrote.
        subset, revision: configuration of the dataset, and version of its repository.
        train, test: names of the splits.
        size, normalize, augment: for images, as in `image_folder`.
        preprocessor: of the job's pretrained model, if it has one.
        targets, columns: see `Options`. A `ClassLabel` column keeps its class numbers.
        _saved: the preprocessing of the model that the job starts from.

    Raises:
        SpecError: the library is missing, the dataset cannot be loaded, or a split, column or cell is invalid.
    """
    saved = _saved or {}
    options, splits = Options(targets=targets, **columns)._continuing(saved), _open(name, subset, revision)
    if (augment or normalize) and not options.image:
        raise SpecError("is missing, and `augment` and `normalize` are for images", "remove them", key="dataset.image")
    parts = {"train": train, "test": test}
    for key, split in parts.items():
        if split not in splits or not len(splits[split]):
            raise SpecError(
                f"{name} has no rows in a split {split!r}", f"it has {', '.join(splits)}", key=f"dataset.{key}"
            )
    if retyped := _retyped_columns(splits[train], splits[test], options):
        markers = {column: list(MISSING) for column in splits[train].features if column not in retyped}
        as_text = dict.fromkeys(retyped, str)
        splits = _open(name, subset, revision, converters=as_text, na_values=markers, keep_default_na=False)
    features = splits[train].features
    names = getattr(features.get(options.label), "names", ())
    if not options.classes and not set(names) <= set(saved.get("classes", ())):
        options = replace(options, classes=(preprocessor and preprocessor._in_head_order(names)) or names)
    layout = options.layout(partial(_other_columns, splits[train], name, subset, train))
    stores = []
    for key, split in parts.items():
        if key == "test" and options.client not in splits[split].features:
            layout = layout.without_client()
        with for_key(f"dataset.{key}"):
            stores.append(_store(splits[split], f"{name} ({split})", layout, options))
    if not options.image:
        return to_dataset(stores[0], stores[1], options, seed, preprocessor, saved)
    train_y, test_y, attributes = targets_of(stores[0], stores[1], options, saved, preprocessor)
    attributes |= {"normalize": normalize, "storage": options.storage, "augment": tuple(augment), "saved": saved}
    both, preprocess = (splits[train], splits[test]), preprocessor.image if preprocessor else None
    identity = f"{name} {subset} {train} {test}"
    return image_column(identity, both, (train_y, test_y), options.image, size, preprocess, **attributes)


def _open(name: str, subset: str | None, revision: str | None, **csv_options: Any) -> Any:
    """Return the splits by name; their Arrow files are memory-mapped."""
    try:
        datasets = importlib.import_module("datasets")
    except ImportError as error:
        remedy = "run `pip install -e '.[datasets]'` in the clone, or `pip install datasets`, on every host"
        raise SpecError(f"huggingface needs the library datasets: {error}", remedy, key="dataset") from error
    folder = in_full("name", name) if is_path(name) else None
    if folder and not folder.is_dir():
        raise SpecError(f"there is no folder {folder}", "for single files, choose `dataset: table`", key="dataset.name")
    if folder and (folder / "state.json").exists():
        raise SpecError(f"{folder} holds only one split", "save the result of `train_test_split()`", key="dataset.name")
    datasets.disable_progress_bars()
    try:
        if folder and (folder / _SAVED).exists():
            return datasets.load_from_disk(str(folder))
        return datasets.load_dataset(str(folder or name), subset, revision=revision, **csv_options)
    except Exception as error:  # the Hub client, Arrow and the builders share no base class
        reason = " ".join(f"{error} {error.__cause__ or ''}".split())[:400]
        remedy = "check the name, `subset` and the network; write a folder as an absolute path"
        raise SpecError(f"cannot load {name!r}: {reason}", remedy, key="dataset.name") from error


def _retyped_columns(train: Any, test: Any, options: Options) -> list[str]:
    """Return the identifiers and texts that pandas did not keep as text in a CSV file: it reads 007 as 7."""
    if train.info.builder_name != "csv":
        return []
    label = options.label if options.targets == "classes" else None
    wanted = {options.client, label, options.text, options.text_pair, *map(str, options.categorical)}
    return [
        name
        for name, feature in train.features.items()
        if name in wanted
        and not hasattr(feature, "names")
        and (
            "string" not in feature.dtype
            or any(one.data[name].null_count for one in (train, test) if name in one.features)
        )
    ]


def _other_columns(split: Any, name: str, subset: str | None, train: str, known: list[str]) -> list[str]:
    """Return the default features. The library forgets which columns of a Parquet file are an index of pandas."""
    index: list[str] = []
    if is_path(name) and split.info.builder_name == "parquet" and not (in_full("name", name) / _SAVED).exists():
        builder = importlib.import_module("datasets").load_dataset_builder(str(in_full("name", name)), subset)
        index = index_columns(
            importlib.import_module("pyarrow.parquet").read_schema(builder.config.data_files[train][0])
        )
    rows = split.with_format("arrow")[:100]
    columns = {one: rows[one].to_pylist() for one in rows.column_names if not is_unnamed(one) and one not in index}
    with for_key("dataset.features"):
        origin = Origin(f"{name} ({train})", has_lines=False)
        return numeric_columns(Table(origin, columns, range(1, len(rows) + 1)), known)


def _store(split: Any, location: str, layout: Layout, options: Options) -> Store:
    for column in filter(None, (*layout.columns, options.image)):
        if column not in split.features:
            raise FileError(location, f"has no column {column!r}", f"its columns are {', '.join(split.features)}")
    used = split.with_format(None).select_columns(list(dict.fromkeys(layout.columns)))
    return Store(_batches(used, location, layout), layout, arrow_files(split), options.storage)


def _batches(split: Any, location: str, layout: Layout) -> Iterator[Table]:
    """Yield the rows, with names in place of class numbers: two splits may number their classes differently."""
    origin = Origin(location, has_lines=False)
    named = {each: split.features[each] for each in layout.categories.values()}
    for start in range(0, len(split), _ROWS):
        batch = Table(origin, split[start : start + _ROWS], range(start + 1, min(start + _ROWS, len(split)) + 1))
        for column, feature in named.items():
            if hasattr(feature, "names"):
                for row, number in enumerate(batch.columns[column]):
                    if (number is None or number < 0) and column not in layout._categorical.values():
                        remedy = "choose a labeled split, such as `test: validation`"
                        raise batch.error(row, column, "which marks an unlabeled row", remedy)
                names = dict(enumerate(feature.names))
                batch.columns[column] = list(map(names.get, batch.columns[column]))
        yield batch
