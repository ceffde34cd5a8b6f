"""The file beside a saved model that says how raw samples become its inputs."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from kuiper.compat import formats
from kuiper.files.messages import FileError
from kuiper.files.records import read_json

PREPROCESSING = "preprocessing.json"
_TYPES = {
    **dict.fromkeys(("classes", "features", "fill", "mean", "std", "text", "vocabulary"), list),
    **dict.fromkeys(("categories", "tokenizer"), dict),
    "missing": str,
    "length": int,
}
_NEEDS = {"features": ("categories", "missing"), "mean": ("std",), "text": ("length",)}


def preprocessing_file(weights: Path) -> Path | None:
    """Return the preprocessing file that belongs to a file of weights, if there is one."""
    file = weights.with_name(PREPROCESSING)
    return file if weights.name == "model.safetensors" and file.is_file() else None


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
