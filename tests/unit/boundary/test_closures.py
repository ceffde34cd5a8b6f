"""The copy of an owner's objects has its own closures, and the user's `copy.deepcopy` is that of plain Python."""

import copy
from collections import OrderedDict, deque, namedtuple
from functools import partial
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torchvision.transforms import Lambda

from kuiper.boundary.owned import copy_objects

Pair = namedtuple("Pair", "function number")


def counter():
    count = 0

    def call(*_):
        nonlocal count
        count += 1
        return count

    return call


class Holder:
    def __init__(self, function):
        self.function = function

    def get(self):
        return self.function


class Slotted:
    __slots__ = ("function",)
    __init__, get = Holder.__init__, Holder.get


class CopiesAttributes(Holder):
    def __deepcopy__(self, memo):
        memo[id(self)] = other = object.__new__(type(self))
        vars(other).update({name: copy.deepcopy(each, memo) for name, each in vars(self).items()})
        return other


class Rebuilds(Holder):
    def __deepcopy__(self, memo):
        return type(self)([copy.deepcopy(each, memo) for each in self.function])


class Shared(Holder):
    def __deepcopy__(self, memo):
        return self


def attached(holder, function):
    holder.function = function
    return holder


def hooked(function):
    layer = nn.Identity()
    layer.register_forward_hook(function)
    return layer


def cycle(function):
    items = []
    items.append((items, function))
    return items[0]


PLACES = {
    "tuple": (lambda f: (1, (f,)), lambda x: x[1][0]),
    "named tuple": (lambda f: Pair(f, 1), lambda x: x.function),
    "deque": (lambda f: deque([1, f], maxlen=2), lambda x: x[1]),
    "ordered dict": (lambda f: OrderedDict(b=f, a=1), lambda x: next(iter(x.values()))),
    "key": (lambda f: {f: 1}, lambda x: next(iter(x))),
    "set": (lambda f: {frozenset([f])}, lambda x: next(iter(*x))),
    "cycle": (cycle, lambda x: x[0][0][1]),
    "slot": (Slotted, Slotted.get),
    "method": (lambda f: Holder(f).get, lambda x: x()),
    "partial": (partial, lambda x: x.func),
    "arguments": (lambda f: partial(max, f, key=f), lambda x: x.args[0] is x.keywords["key"] and x.args[0]),
    "closure": (lambda f: (lambda held: lambda: held[0])([f]), lambda x: x()),
    "hook": (hooked, lambda x: next(iter(x._forward_hooks.values()))),
    "tensor": (lambda f: attached(torch.ones(1), f), lambda x: x.function),
    "library": (Lambda, lambda x: x.lambd),
    "own deepcopy": (CopiesAttributes, Holder.get),
    "below own deepcopy": (lambda f: CopiesAttributes({"a": (partial(f),)}), lambda x: x.function["a"][0].func),
    "rebuilt list": (lambda f: Rebuilds([f]), lambda x: x.function[0]),
}


@pytest.mark.quick
@pytest.mark.parametrize("place", PLACES)
def test_a_copy_counts_on_its_own(place):
    put, get = PLACES[place]
    function = counter()
    function()
    original = SimpleNamespace(function=function, holder=put(function))
    other = copy_objects(original, [__name__])
    assert get(original.holder) is function and get(other.holder) is other.function
    assert [other.function(), other.function(), function()] == [2, 3, 2]


def test_shared_objects_keep_their_closures():
    function = counter()
    listed, unique = ([function],), Shared(function)
    copied = copy_objects([function, listed, unique], [__name__], [listed])
    assert copied[0] is not function and copied[1:] == [listed, unique] and listed[0] == [unique.function] == [function]


def test_deepcopy_returns_a_function_whatever_its_memo_holds():
    function = counter()
    copy_objects(function, [__name__])
    assert copy.deepcopy(function, {id(function): None}) is function
