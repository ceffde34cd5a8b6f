"""Build the attack, the selector and the compressor from targets in plain PyTorch, and check partitions."""

import inspect
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import deepcopy
from functools import partial
from typing import Any

import numpy as np
import torch

from kuiper.attacks.adversary import OFFERED
from kuiper.attacks.triggers import own_trigger
from kuiper.boundary.calling import UserFunction, is_callable_class, is_users
from kuiper.boundary.objects import restoring_globals
from kuiper.boundary.seeding import global_states, set_global_states
from kuiper.compression import Compressor
from kuiper.compression.base import shapes_in_span
from kuiper.compression.codec import CodecCompressor
from kuiper.config import inline, signatures
from kuiper.config.bounds import attackers
from kuiper.config.instantiate import factory, offer
from kuiper.data.groups import index_arrays
from kuiper.errors import SpecError
from kuiper.registry import Conf
from kuiper.selection import Selector
from kuiper.selection.function import FunctionSelector

log = logging.getLogger(__name__)


def attack(key: str, job_conf: Conf, allow: Sequence[str]) -> Callable[..., Any]:
    """Return the function of an attack. Each receiver continues with its own copy of the user's attack on `gather`."""
    conf, seed = job_conf[key], job_conf["seed"]
    target = factory(conf, allow)
    if not is_users(conf):
        if not inline.is_inline(trigger := target.keywords.get("trigger") or {}):
            return target
        make, remedy = factory({**trigger, "_inline_": True}, allow), "all attackers and the tests share one trigger"
        return partial(
            target, trigger=own_trigger(UserFunction("attack.trigger", make, seed=seed, shared=remedy), seed)
        )
    remedy = "only an attack on `gather` keeps attributes or a `state`"
    own = UserFunction(key, target, OFFERED, seed, shared=remedy)
    call = signatures.call_of("attack", conf)
    own.takes |= {*own.unset_after(len(call.positional)), *(call.per_call or ())} & {"model", "step"}
    for message, remedy in attackers.unavailable(job_conf, key, own.takes):
        raise SpecError(message, remedy, key=key)
    return own


def selector(conf: Conf, allow: Sequence[str], seed: int) -> Selector:
    """Build a selector. An inline function or callable class selects by itself; other targets return a `Selector`."""
    make = factory(conf, allow)
    is_function = not inspect.isclass(make.func) or (is_callable_class(make.func) and not hasattr(make.func, "select"))
    return FunctionSelector(make, seed) if conf.get("_inline_") and is_function else make()


def compressor(conf: Conf, allow: Sequence[str], seed: int, shapes: list[torch.Size]) -> Compressor | None:
    """Build a compressor for parameters of these shapes; None if its target asks for no compression."""
    offered = {"seed": seed, "shapes": shapes}
    if conf.get("_inline_"):
        offered = {name: value for name, value in offered.items() if name not in conf}
        offered["error_feedback"] = conf.get("error_feedback", False)
    made = offer(factory(conf, allow), **offered)
    if made is not None and not hasattr(made, "row_bytes"):
        made = CodecCompressor(made, seed, lambda *span: compressor(conf, allow, seed, shapes_in_span(shapes, *span)))
        made.error_feedback = conf.get("error_feedback", False)
    return made


def own_shards(
    make: Callable[[], UserFunction], name: str, labels: np.ndarray, nodes: int, rng: np.random.Generator
) -> list[np.ndarray]:
    """Return the shards of the user's partition, with a warning if a trial call gives others."""
    states, trial = global_states(), None

    def split(function: UserFunction) -> list[np.ndarray]:
        shards = function(labels.copy(), nodes, deepcopy(rng))  # It may sort labels.
        if not hasattr(shards, "__len__") or len(shards) != nodes:
            found = f"{len(shards)} shards" if hasattr(shards, "__len__") else type(shards).__name__
            raise SpecError(f"gives {found} for {nodes} nodes", "return one array of indices per node", key="partition")
        return index_arrays(shards, len(labels), "partition")

    with suppress(Exception), restoring_globals([name.rpartition(".")[0]], None, set()):
        trial = split(make().copy())
    set_global_states(states)
    shards = split(make())
    if trial is not None and not all(map(np.array_equal, trial, shards)):
        fault = "gives another split in each call, so processes and a resumed run may not get the same one"
        log.warning("partition: %s %s; draw only from its argument `rng`", name, fault)
    return shards
