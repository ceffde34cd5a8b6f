"""Trees keep their keys, container types and values, or the codec names the entry that it cannot store."""

import json
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple

import numpy as np
import pytest
import torch
from safetensors.torch import save

from kuiper.boundary.state import copied, decode, encode, from_tensors, to_tensors
from kuiper.errors import JobFailed

CPU = torch.device("cpu")
Pair = namedtuple("Pair", "left right")
TREES = {
    "keys": {1: "a", "1": None, (2, "b"): True, 0.5: -float("inf"), np.int64(3): 2**70},
    "counter": {"c": Counter({4: 2, "x": 1})},
    "defaultdict": {"d": defaultdict(list, {1: [2]}), "e": defaultdict(Counter)},
    "sequences": {"s": [{1}, frozenset([2]), (3,), deque([4], maxlen=2), torch.Size([5]), Pair(6, 7), OrderedDict(b=1, a=2)]},
    "numpy": {"n": [np.float32(0.1), np.bool_(True), np.arange(6, dtype=np.int16).reshape(2, 3)[::-1], np.array(1.5)]},
    "reversed": {"n": np.arange(5)[::-1][:1]},
    "tensors": {"t": [torch.ones(3, dtype=torch.int8), torch.eye(2).double().t(), torch.empty(0, 2), torch.tensor(2.0, requires_grad=True)]},
    "named tensors": {"b": torch.ones(2), "a": torch.zeros(1)},
}


@pytest.mark.parametrize("name", TREES)
def test_a_tree_comes_back_as_it_was(name):
    tree = TREES[name]
    for found in (decode(encode(tree), CPU), copied(tree, CPU), from_tensors(to_tensors(tree))):
        assert repr(found) == repr(tree)


@pytest.mark.parametrize(("value", "says"), [
    (torch.nn.ReLU(), "is a ReLU"), (type("Mine", (dict,), {})(), "is a Mine"), ({torch.ones(1): 1}, "has a tensor as a key"),
])
def test_an_entry_that_would_change_is_named(value, says):
    with pytest.raises(JobFailed, match=rf"evaluate: state\['a'\]\[0\] {says}") as caught:
        encode({"a": [value]}, key="evaluate")
    assert caught.value.key == "evaluate"


def test_a_defaultdict_with_a_function_fails_only_when_its_default_is_needed():
    found = decode(encode(defaultdict(lambda: 1, a=2)), CPU)
    assert found["a"] == 2
    with pytest.raises(JobFailed, match="setdefault"):
        found["b"]


def test_a_state_of_an_earlier_release_is_read():
    pairs = [["w", ["tensor", ["0", True, True]]], [3, ["tuple", [["array", ["tensor", ["1", True, False]]], None]]]]
    structure = bytearray(json.dumps(["dict", [["list", pair] for pair in pairs]]).encode())
    data = save({"0": torch.ones(2), "1": torch.arange(2), "structure": torch.frombuffer(structure, dtype=torch.uint8)})
    assert repr(decode(bytearray(data), CPU)) == repr({"w": torch.ones(2, requires_grad=True), 3: (np.arange(2), None)})
