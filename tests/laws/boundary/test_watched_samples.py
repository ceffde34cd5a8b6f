"""A long list of samples is watched and restored through the arrays that its samples are views of."""

import sys
from types import ModuleType

import numpy as np
import pytest
import torch

from kuiper.boundary import watch
from kuiper.boundary.codec.surroundings import Globals
from kuiper.boundary.objects import restoring_globals

CHANGES = {
    "in place": lambda pairs: pairs[701][0].add_(1),
    "through data": lambda pairs: pairs[701][0].data.add_(1),
    "through NumPy": lambda pairs: pairs[701][0].numpy().fill(3),
    "new data": lambda pairs: setattr(pairs[701][0], "data", torch.ones(4)),
    "new shape": lambda pairs: pairs[701][0].unsqueeze_(0),
    "a NumPy row": lambda pairs: pairs[701][1].fill(3),
    "another sample": lambda pairs: pairs.__setitem__(701, pairs[0]),
    "one less": lambda pairs: pairs.pop(),
}


class Holder:
    def __init__(self):
        self.pairs = list(zip(torch.arange(4000.0).view(1000, 4), np.zeros((1000, 2)), range(1000), strict=True))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("change", CHANGES)
def test_every_change_is_found_without_a_search_of_each_sample(change, monkeypatch):
    monkeypatch.setattr(watch, "_MOST_OBJECTS", 900)
    holder = Holder()
    watched = watch.Watch({"holder": holder}, None)
    torch.stack([x for x, _, _ in holder.pairs])
    assert not watched.obstacle and not watched.changed()
    CHANGES[change](holder.pairs)
    assert watched.changed() == "holder.pairs"


def test_a_tensor_of_its_own_among_the_views_is_watched():
    holder = Holder()
    holder.pairs.append((torch.zeros(4), np.zeros(2), 0))
    watched = watch.Watch({"holder": holder}, None)
    holder.pairs[-1][0].data.add_(1)
    assert watched.changed() == "holder.pairs"


@pytest.fixture
def pairs(monkeypatch):
    """A global variable of the user's module `mine`."""
    module = ModuleType("mine")
    module.pairs = Holder().pairs
    monkeypatch.setitem(sys.modules, "mine", module)
    return module.pairs


@pytest.mark.parametrize("change", [each for each in CHANGES if not each.startswith("new")])
def test_a_trial_call_leaves_the_values_of_global_samples_as_they_were(change, pairs):
    with restoring_globals(["mine"], None, set()) as changed:
        CHANGES[change](pairs)
    assert changed == ["mine.pairs"]
    for now, fresh in zip(pairs, Holder().pairs, strict=True):
        assert now[0].tolist() == fresh[0].tolist() and now[1].tolist() == fresh[1].tolist()


def test_a_global_sample_counts_as_shared_although_it_is_not_searched(pairs):
    variables = Globals(["mine"])
    assert len(variables.initial.by_path) < 20
    assert id(pairs[701][0]) in variables.reachable() and id(pairs[701][1]) in variables.reachable()
    assert variables.constant(pairs[701][0]) is None
