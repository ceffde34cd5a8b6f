"""Folders that number a class differently are refused inside any wrapper, unless their labels are mapped."""

import numpy as np
import pytest
import torch
from PIL import Image
from torch.utils.data import ConcatDataset, DataLoader, Dataset, Subset

from kuiper.data.from_torch import as_own_dataset, from_torch
from kuiper.data.silos import Silos, describe, joined
from kuiper.errors import SpecError
from kuiper.models._torchvision import import_torchvision

ALL, SHORT = ["blue", "green", "red"], ["green", "red"]


class Wrapper(Dataset):
    """Shuffles the samples of several Datasets, and maps the labels of each."""

    def __init__(self, *parts, relabel=lambda part, y: y):
        self.parts, self.relabel, self.classes = dict(enumerate(parts)), relabel, parts[0].classes
        self.order = np.random.default_rng(0).permutation([(at, i) for at, part in self.parts.items() for i in range(len(part))])

    def __len__(self):
        return len(self.order)

    def __getitem__(self, index):
        part = self.parts[self.order[index][0]]
        x, y = part[self.order[index][1]]
        return {"image": x, "label": self.relabel(part, y)}


def by_name(part, y):
    return ALL.index(part.classes[y])


@pytest.fixture
def folder(tmp_path):
    vision = import_torchvision()

    def make(colours, target_transform=None):
        root = tmp_path / "-".join(colours)
        for colour in colours:
            (root / colour).mkdir(parents=True, exist_ok=True)
            for i in range(3):
                Image.new("RGB", (2, 2), colour).save(root / colour / f"{i}.png")
        return vision.datasets.ImageFolder(root, vision.transforms.ToTensor(), target_transform)

    return make


def of_clients(*sets):
    loaded = {at: (data := as_own_dataset(each, "train"), describe(data, 2)) for at, each in enumerate(sets)}
    return joined(Silos(loaded.get, loaded, [report for _, report in loaded.values()]), None, None)


WRAPPED = {
    "list": lambda full, short: from_torch([full, short], full),
    "loaders": lambda full, short: from_torch([DataLoader(full), DataLoader(short)], full),
    "nested": lambda full, short: from_torch(Subset(ConcatDataset([full, Subset(short, [4, 5])]), [0, 8, 10]), full),
    "validation": lambda full, short: from_torch(full, full, validation=short),
    "own": lambda full, short: from_torch(Wrapper(full, short), Wrapper(full)),
    "clients": lambda full, short: of_clients(Wrapper(full), Wrapper(short)),
    "client subsets": lambda full, short: of_clients(Subset(full, [3, 4]), Subset(short, [0, 1])),
    "client test set": lambda full, short: of_clients((Wrapper(full), Wrapper(short))),
}


@pytest.mark.parametrize("wrapped", WRAPPED)
def test_different_numbers_are_refused_unless_a_transform_maps_them(folder, wrapped, caplog):
    for transform in (None, torch.tensor):
        with pytest.raises(SpecError, match="class '(green|red)' is number [12] .* and [01] "):
            WRAPPED[wrapped](folder(ALL), folder(SHORT, transform))
    full = folder(ALL)
    WRAPPED[wrapped](full, folder(SHORT, lambda y: y + 1))
    assert type(full).__module__.startswith("torchvision") and not caplog.messages


def test_a_wrapper_may_map_the_labels(folder):
    full, short = Wrapper(folder(ALL), relabel=by_name), Wrapper(folder(SHORT), relabel=by_name)
    for data in (from_torch([full, short], full), of_clients(full, short)):
        assert data.labels.bincount().tolist() == [3, 6, 6]


def test_two_names_of_one_number_get_a_warning(folder, caplog):
    from_torch([folder(["blue", "green"]), folder(["blue", "red"])], folder(["blue", "green"]))
    [warning] = caplog.messages
    assert "class 1 is 'green' in part 0 of the train set and 'red' in part 1" in warning
