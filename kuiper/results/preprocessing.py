"""The file beside a saved model that says how raw samples become its inputs."""

from pathlib import Path

PREPROCESSING = "preprocessing.json"


def preprocessing_file(weights: Path) -> Path | None:
    """Return the preprocessing file that belongs to a file of weights, if there is one."""
    file = weights.with_name(PREPROCESSING)
    return file if weights.name == "model.safetensors" and file.is_file() else None
