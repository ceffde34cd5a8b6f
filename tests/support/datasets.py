"""Stand-ins for data sets, and the builders of the shipped ones."""

from pathlib import Path
from typing import Any

from torch.utils import data as tud

from kuiper import registry
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.data import Dataset
from kuiper.data.from_torch import from_torch
from tests.support.building import PartBuilder

LIBRARIES = {"stackoverflow_tags": "h5py"}


def builder_of(spec: Path, *overrides: str) -> PartBuilder:
    return PartBuilder(compose(load(spec, list(overrides), simulate=True), simulate=True))


def touch_datasets(root: Path) -> None:
    """Make every file of every dataset below a folder, all of them empty."""
    needed = [paths for conf in registry.table("dataset").values() for paths in (conf.get("_files_") or {}).values()]
    files = {path for paths in needed for each in paths for path in (each if isinstance(each, list) else [each])}
    for path in files:
        (root / path).parent.mkdir(parents=True, exist_ok=True)
    for path in files:  # some are the folders of others
        (root / path).touch()


class Made(tud.Dataset):
    """Samples from a function of the index; counts how many are read."""

    def __init__(self, sample: Any, length: int = 24, **attributes: Any) -> None:
        self.sample, self.length, self.reads = sample, length, 0
        vars(self).update(attributes)

    def __len__(self) -> int:
        return self.length

    def __getitem__(self, index: int) -> Any:
        self.reads += 1
        return self.sample(index)


def wrapped(sample: Any, **options: Any) -> Dataset:
    return from_torch(Made(sample), Made(sample), **options)
