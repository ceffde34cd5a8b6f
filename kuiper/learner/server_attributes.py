"""Scores with the attributes that `server_update` has set on the server's model, such as a temperature."""

import base64
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from typing import Any

import numpy as np
from torch import nn

from kuiper.boundary.codec.lost import Lost
from kuiper.boundary.codec.reading import load
from kuiper.boundary.codec.writing import store
from kuiper.boundary.functions import SERVER_UPDATE
from kuiper.boundary.messages import pack, unpack
from kuiper.boundary.objects import MODEL, Change, Objects
from kuiper.boundary.plain_changes import from_plain, to_plain
from kuiper.boundary.state import copied
from kuiper.data.silos import Silos
from kuiper.errors import JobFailed
from kuiper.learner.flat import FlatModel
from kuiper.learner.pool.tasks import Runner
from kuiper.tasks.notices import warn_once

_MAX_BYTES = 1 << 24
"""The limit of the attributes that travel with a request for scores."""


@contextmanager
def with_server_attributes(model: FlatModel, of_server: Objects, silos: Silos | None) -> Iterator[None]:
    """Give the modules that compute scores the changes to the server's module.

    Args:
        silos: those of a job with `client_dataset`. Its clients compute the scores, and accept only plain data.
    """
    if not (changes := of_server.changes()):
        yield
    elif silos is None:
        stored = copied(store(changes, of_server), model.theta.device)
        for name in stored["lost"]:
            warn_once(model.module, f"server_update: scores are computed without {name}, which cannot be copied")
        with _applying(model, partial(load, stored)):
            yield
    else:
        with with_packed_attributes(model, packed_attributes(model, of_server), silos):
            yield


@contextmanager
def with_packed_attributes(model: FlatModel, packed: Iterable[np.ndarray], silos: Silos | None) -> Iterator[None]:
    """Like `with_server_attributes`, for a result of `packed_attributes`."""
    attributes = [base64.b64encode(each.data).decode() for each in packed]
    with with_sent_attributes(model, attributes), ExitStack() as stack:
        if silos is not None and silos.ask is not None:
            stack.callback(setattr, silos, "ask", silos.ask)
            silos.ask = partial(silos.ask, attributes=attributes)  # type: ignore[call-arg]
        yield


def with_sent_attributes(model: FlatModel, attributes: Iterable[str]) -> AbstractContextManager[None]:
    """Return a context in which a module has the attributes from a request for scores."""
    messages = [np.frombuffer(bytearray(base64.b64decode(each)), np.uint8) for each in attributes]
    tree = [unpack(each, model.theta.device)[MODEL]["change"] for each in messages]
    return _applying(model, partial(from_plain, tree)) if tree else nullcontext()


def packed_attributes(model: FlatModel, objects: Objects) -> list[np.ndarray]:
    """Return each change that a message can hold, and warn of the others."""
    encoded, room = [], _MAX_BYTES
    for change in objects.changes():
        try:
            data = pack({MODEL: {"change": to_plain([change], objects)[0]}}, SERVER_UPDATE)
        except JobFailed, RecursionError:
            data = None
        if data is None or len(data) > room:
            reason = f"client_dataset and budgets allow only {_MAX_BYTES >> 20} MiB of tensors, numbers and strings"
            warn_once(model.module, f"server_update: scores are computed without {change.name}; {reason}")
        else:
            encoded.append(data)
            room -= len(data)
    return encoded


def changed_attribute(module: nn.Module, change: Change) -> tuple[str, Any]:
    """Return the name and the whole value of the layer's attribute that a change lies in."""
    names, layer = change.name.split(".")[1:], module
    for depth, name in enumerate(names, 1):
        value = getattr(layer, name, Lost(change.name))
        if not isinstance(value, nn.Module):
            return ".".join(names[:depth]), value
        layer = value
    return ".".join(names), layer


@contextmanager
def _applying(model: FlatModel, read: Callable[[Objects], Iterable[Change]]) -> Iterator[None]:
    objects = Objects({MODEL: model.module}, model.module, model.node_calls.modules)
    pool, model.pool = model.pool, Runner()  # Its workers lack these attributes.
    try:
        objects.redo(each for each in read(objects) if not isinstance(each.value, Lost))
        yield
    finally:
        objects.restore()
        model.pool = pool
