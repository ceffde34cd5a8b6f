"""Stored objects come back as they were, or are reported as lost. A stored outline cannot run other code."""

import enum
import json
from collections import Counter, deque
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import numpy as np
import pytest
import torch
from torch import nn

from kuiper.boundary.codec.lost import Lost
from kuiper.boundary.codec.reading import load
from kuiper.boundary.codec.writing import store
from kuiper.boundary.objects import Change, Objects
from kuiper.boundary.state import decode, encode

Phase = enum.Enum("Phase", "WARM MAIN")


class Pair(NamedTuple):
    first: int
    second: int


@dataclass(frozen=True, slots=True)
class Key:
    name: str


class Options(dict):
    def __init__(self, **entries):
        super().__init__(entries)
        self.__dict__ = self


def stored(value):
    return decode(encode(store([Change(("self",), "kept", value)], Objects({}))), torch.device("cpu"))


def loaded(tree):
    return load(tree, Objects({}))[0].value


def test_values_keep_their_types():
    values = [Phase.MAIN, Pair(1, 2), {Key("a"): b"\0"}, Options(lr=1), Counter("aab"), deque([1], 3), range(1, 9, 2), Path("a b"), 2**80,
              np.float32(0.1), torch.bfloat16, torch.device("cpu"), torch.Size([2]), frozenset({1}), torch.relu, float("inf"), 1j]
    assert repr(loaded(stored(values))) == repr(values)


def test_cycles_and_shared_memory_survive():
    matrix = torch.arange(12.0).view(3, 4)
    kept = SimpleNamespace(matrix=matrix, column=matrix[:, 1], bits=matrix[2].view(torch.int32), array=matrix.numpy().T, empty=matrix[:0])
    kept.cycle, kept.options = (kept, partial(torch.add, matrix)), Options()
    kept = loaded(stored(kept))
    kept.matrix[2], kept.options.lr = 0, 1
    assert kept.column.tolist() == kept.array[1].tolist() == [1, 5, 0] and not kept.bits.any() and kept.empty.shape == (0, 4)
    assert kept.cycle[0] is kept and kept.cycle[1].args[0] is kept.matrix and kept.options == {"lr": 1}


def test_a_slice_is_stored_without_the_rest_of_its_tensor():
    assert [each.numel() for each in stored(torch.zeros(100, 100)[:, 3])["blocks"]] == [100]


@pytest.mark.parametrize("make", [partial(nn.TransformerEncoderLayer, 4, 2, 8, 0.0, "gelu"), lambda: nn.utils.spectral_norm(nn.Linear(4, 4))], ids=["attention", "hooks"])
def test_a_new_module_computes_the_same(make):
    module, inputs = make(), torch.randn(3, 4)
    assert torch.equal(loaded(stored(module))(inputs), module(inputs))


def test_what_a_copy_cannot_replace_is_lost():
    layer = nn.Linear(1, 1)
    for value in (iter([1]), [layer, {id(layer): 1}], torch.eye(2).to_sparse(), torch.default_generator, np.array([None])):
        assert (tree := stored(value))["lacking"] == ["self.kept"] and isinstance(loaded(tree), Lost)


@pytest.mark.parametrize(("module", "name"), [("os", "getcwd"), ("builtins", "eval"), ("torch", "load"), ("subprocess", "Popen"), (__name__, "json.loads")])
def test_an_outline_cannot_name_other_code(module, name):
    outline = [[[["self"], "kept", [0]]], [["named", module, name]], [], []]
    assert isinstance(loaded(stored(None) | {"outline": json.dumps(outline)}), Lost)
