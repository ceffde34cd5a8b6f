"""Scaling, vocabulary and other values that are fitted on a training set, and saved beside a model as JSON.

docs/saving.md lists the keys. A job with `init_from` reuses the saved values instead of fitting its own:

- `table` and `huggingface` take the feature columns, categories, imputed values, scaling and vocabulary. They take the
  classes too, if these include all training labels and `classes` is not set.
- `user_texts` and `leaf` take the vocabulary, or the scaling of images.
- `npz` and `image_folder` take the scaling from the same kind of dataset, unless `normalize` is set.

Runs of release 0.3.0 and earlier saved no preprocessing.
"""

import json
import logging
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np
from torch import Tensor

from kuiper.compat import formats
from kuiper.data._scale import Standardizer
from kuiper.data.dataset import Dataset
from kuiper.data.normalize import Normalize
from kuiper.data.tokens import Tokenizer, Vocabulary
from kuiper.errors import SpecError
from kuiper.files.messages import FileError
from kuiper.files.records import read_json
from kuiper.results.preprocessing import preprocessing_file

log = logging.getLogger(__name__)

_TYPES = {
    **dict.fromkeys(("classes", "features", "fill", "mean", "std", "text", "vocabulary"), list),
    **dict.fromkeys(("categories", "tokenizer"), dict),
    "missing": str,
    "length": int,
}
_NEEDS = {"features": ("categories", "missing"), "mean": ("std",), "text": ("length",)}
_FITTED = ("classes", "features", "mean", "std", "vocabulary", "tokenizer")


def preprocessing_of(data: Dataset, name: str = "") -> dict[str, Any]:
    """Return the preprocessing of the dataset `name` together with its class names; {} if it has neither."""
    fitted = {**({"classes": list(data.names)} if data.names else {}), **(data._preprocessing or {})}
    return {"dataset": name, **fitted} if fitted else {}


def reusable(saved: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Return the part of a saved preprocessing that suits the dataset `name`. Other datasets may have other units."""
    if saved.get("dataset") == name or ("features" in saved and name in ("table", "huggingface")):
        return saved
    return {key: saved[key] for key in ("classes", "vocabulary", "tokenizer") if key in saved}


def compare_with_saved(saved: Mapping[str, Any], data: Dataset, source: str) -> None:
    """Warn if a dataset is not prepared like the one on which the model from `source` was trained.

    Raises:
        SpecError: it has the same classes in another order.
    """
    own = preprocessing_of(data)
    if "classes" in saved and saved["classes"] != list(data.names) and set(saved["classes"]) == set(data.names):
        message = f"the model has the classes {saved['classes']}, and the dataset orders them differently"
        raise SpecError(message, "remove `classes`, or list them in the model's order", key="init_from")
    if differing := [key for key in _FITTED if key in saved and own.get(key) != saved[key]]:
        log.warning("%s: this dataset differs from the model's training set in its %s", source, ", ".join(differing))
    elif not saved and own.keys() & {"features", "vocabulary"}:
        log.warning("%s: no preprocessing was saved with it, so scaling and vocabulary are fitted on this data", source)


def scaling_of(convert: object) -> dict[str, list[float]]:
    """Return the mean and standard deviation that a conversion applies, in the units of its raw values."""
    if isinstance(convert, Normalize):
        return {key: [value * convert.unit for value in getattr(convert, key)] for key in ("mean", "std")}
    return convert._in_raw_units() if isinstance(convert, Standardizer) else {}


def saved_scaler(saved: Mapping[str, Any], fitted: Standardizer) -> Callable[[np.ndarray], Tensor]:
    """Return the saved scaling if it has as many features; otherwise, or if it is the same, the fitted one."""
    own = scaling_of(fitted)
    if len(saved.get("mean", ())) != len(own["mean"]) or all(saved[key] == own[key] for key in own):
        return fitted
    return Normalize(saved["mean"], saved["std"], unit=1)


def vocabulary_of(vocabulary: Vocabulary | Tokenizer) -> dict[str, Any]:
    """Return the values from which `saved_vocabulary` builds the same vocabulary."""
    if isinstance(vocabulary, Tokenizer):
        return {"tokenizer": json.loads(vocabulary.definition)}
    return {"vocabulary": vocabulary.words}


def saved_vocabulary(saved: Mapping[str, Any]) -> Vocabulary | Tokenizer | None:
    """Return the saved vocabulary or tokenizer, if there is one."""
    if "tokenizer" in saved:
        return Tokenizer(saved["tokenizer"])
    return Vocabulary(saved["vocabulary"]) if "vocabulary" in saved else None


def read_preprocessing(weights: Path) -> dict[str, Any]:
    """Return the preprocessing that was saved with a file of weights; {} if there is none.

    Raises:
        FileError: the file is damaged.
        NewerFormat: a newer kuiper wrote it.
    """
    if (file := preprocessing_file(weights)) is None:
        return {}
    saved, remedy = read_json(file), "restore it from the run that saved the model"
    if not isinstance(saved, dict):
        raise FileError(file, "holds no JSON object", remedy)
    saved = formats.unstamped(file, saved)
    for key in _TYPES.keys() & saved.keys():
        if not isinstance(saved[key], _TYPES[key]) or not saved.keys() >= set(_NEEDS.get(key, ())):
            raise FileError(file, f"has an invalid or incomplete entry {key!r}", remedy)
    return saved
