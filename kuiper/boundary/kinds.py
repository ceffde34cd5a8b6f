"""The kinds of objects that kuiper can read and write. Undoing, copying and storing all use this description."""

import random
import sys
from argparse import Namespace
from collections import OrderedDict, defaultdict, deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from functools import cache, lru_cache
from pathlib import Path
from types import MemberDescriptorType, SimpleNamespace
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.optim.lr_scheduler import LRScheduler
from torch.utils.data import DataLoader, Dataset, Sampler
from torch.utils.hooks import RemovableHandle

from kuiper._base.user_code import is_own

VALUES = (int, float, complex, str, bytes, type(None), np.generic)
GENERATORS = (torch.Generator, np.random.Generator, np.random.RandomState, random.Random)
CONTAINERS = (OrderedDict, defaultdict, dict, list, set, deque)
TENSOR_HOOKS = ("_backward_hooks", "_post_accumulate_grad_hooks")
LIBRARIES = frozenset({
    "kuiper", "torch", "torchvision", "torchmetrics", "numpy", "scipy", "sklearn", "transformers", "timm", "peft",
    "datasets", "lightning", "pytorch_lightning", *sys.stdlib_module_names,
})  # fmt: skip
"""Packages that never count as the user's code, even if the spec allows them."""
_DESCRIBED = (
    *(nn.Module, torch.optim.Optimizer, LRScheduler, torch.amp.GradScaler, RemovableHandle),
    *(Dataset, DataLoader, Sampler, Namespace, SimpleNamespace),
)
_LOGGERS = ("logging.", "tqdm.", "torch.utils.tensorboard.", "tensorboardX.", "wandb.", "unittest.mock.")


class Message:
    """The base class of the messages that the user's functions receive, and may keep."""


def is_users_module(name: str, allowed: Collection[str]) -> bool:
    """Return True for a Python module that is not installed, or that the spec names and that is no library."""
    if name in allowed and name.partition(".")[0] not in LIBRARIES:
        return True
    return _is_own_file(getattr(sys.modules.get(name), "__dict__", {}).get("__file__"))


@cache
def _is_own_file(file: str | None) -> bool:
    return file is not None and is_own(Path(file))


def is_described(kind: type, allowed: Collection[str]) -> bool:
    """Return True for a class whose instances consist of their attributes, unlike files, loggers and locks."""
    package = kind.__module__.partition(".")[0]
    if package == "kuiper":
        return issubclass(kind, nn.Module | torch.optim.Optimizer | Message)
    if issubclass(kind, _DESCRIBED) or is_users_module(kind.__module__, allowed):
        return True
    return package == "omegaconf" or hasattr(kind, "to_json_string") or is_dataclass(kind)  # configurations


def is_logger(kind: type) -> bool:
    """Return True for a library's logger, progress bar or mock. All owners share it, and its changes are ignored."""
    return f"{kind.__module__}.".startswith(_LOGGERS)


def is_node_data(kind: type) -> bool:
    """Return True for the class of `local_data`. It refers to the job's whole training set, which no node owns."""
    return kind.__module__.startswith("kuiper.learner.") and issubclass(kind, Dataset)


def is_iterator(value: Any) -> bool:
    """Return True for an iterator that is not a file."""
    return issubclass(type(value), Iterator) and not hasattr(type(value), "write")


@lru_cache(1024)
def slots_of(kind: type) -> tuple[str, ...]:
    """Return the names of the `__slots__` of a class and its bases."""
    tables = [vars(base) for base in kind.__mro__ if "__slots__" in vars(base)]
    return tuple(name for table in tables for name, each in table.items() if isinstance(each, MemberDescriptorType))


@lru_cache(1024)
def builtin_base(kind: type) -> Any:
    """Return the built-in class whose `__new__` makes a blank instance; None if instances have hidden state."""
    base: Any = next(each for each in (*CONTAINERS, SimpleNamespace, object) if issubclass(kind, each))
    if hasattr(kind, "__del__"):
        return None
    try:
        base.__new__(kind)
    except TypeError:
        return None
    return base


def read_fields(value: Any, names: Collection[str]) -> dict[str, Any]:
    """Return those of some attributes that are set, without calling the object's own `__getattr__`."""
    found = {}
    for name in names:
        with suppress(AttributeError):
            found[name] = object.__getattribute__(value, name)
    return found


def generator_state(generator: Any) -> Any:
    """Return the state of one of `GENERATORS`."""
    if isinstance(generator, np.random.Generator):
        return generator.bit_generator.state
    return generator.getstate() if isinstance(generator, random.Random) else generator.get_state()


def set_generator_state(generator: Any, state: Any) -> None:
    if isinstance(generator, np.random.Generator):
        generator.bit_generator.state = state
    elif isinstance(generator, random.Random):
        generator.setstate(state)
    else:
        generator.set_state(state.cpu() if isinstance(state, torch.Tensor) else state)
