"""The start of a process on a GPU: record its settings, and check its aggregators and compressor against the CPU."""

import json
import logging
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from kuiper import random, registry
from kuiper._base.kernel_settings import exact_kernels
from kuiper.agent.cards import announce_context
from kuiper.aggregation.batched import multiplies_in_tf32
from kuiper.aggregation.kernels.inner_products import WIDE
from kuiper.aggregation.rule import Rule
from kuiper.boundary.calling import noting_draws
from kuiper.boundary.objects import restoring_globals
from kuiper.boundary.sandbox import sandbox
from kuiper.boundary.seeding import global_states
from kuiper.compression import Compressor
from kuiper.config.instantiate import factory, offer
from kuiper.config.targets import mentioned
from kuiper.errors import JobFailed
from kuiper.learner.device import gpu_settings, name_of
from kuiper.record.atomic import write_json
from kuiper.runtime.build.settings import Settings

log = logging.getLogger(__name__)

ROWS, WIDTH = 10, WIDE + 1003
"""Size of the input: wide enough for the float32 Gram product, and no multiple of a block."""
MOST_ROWS = 256
TOLERANCE, WRONG = 1e-4, 1e-2
"""Differences that give a warning and that stop the job, as fractions of the largest value."""


def start_on_gpu(settings: Settings, parameters: int, environment: Path) -> None:
    """Add the GPU's settings to environment.json, and run the self-check.

    Call it after the model is built, because the user's code may change the settings. The check uses objects of its
    own and restores the global random generators, so it has no effect on the run.

    Raises:
        JobFailed: an aggregator or the compressor fails on the GPU, or differs from the CPU.
    """
    announce_context()
    gpu = gpu_settings() | {"matmul_tf32": multiplies_in_tf32()}
    write_json(environment, json.loads(environment.read_text()) | {"gpu": gpu})
    conf, width = settings.conf, min(parameters, WIDTH)
    if "aggregator" in conf:
        _check_rule(settings, conf["aggregator"], conf["pre_aggregator"], width)
    if model_rule := conf["algorithm"].get("model_rule"):
        _check_rule(settings, model_rule, [], width)
    if "compressor" in conf:
        make = partial(offer, settings.factory("compressor"), seed=0, shapes=[(32, width // 32)])
        _compare(f"compressor {conf['compressor']['_name_']}", partial(_compressed, make), [_rows(2, width)])


def _check_rule(settings: Settings, rule: registry.Conf, pre: list[registry.Conf], width: int) -> None:
    """Check a rule on few rows, or on as many as the job has if its parameters need more."""
    build, f = partial(factory, allow=settings.allow), min(settings.f, 1)
    modules = [target.rpartition(".")[0] for target in mentioned([rule, *pre]) if target]

    def aggregated(rows_nd: Tensor) -> Tensor:
        made = Rule(rule, pre, f, 0, build)
        with restoring_globals(modules, None, set()):
            return torch.stack([made(rows_nd, step=step) for step in (1, 2)])  # the second call has a state

    counts = max(ROWS, registry.min_rows_of_chain(pre, rule, f)), min(settings.n, MOST_ROWS)
    _compare(f"aggregator {registry.names([*pre, rule])}", aggregated, (_rows(n, width) for n in counts))


def _compressed(make: Callable[[], Compressor | None], rows_nd: Tensor) -> Tensor:
    """Return the rows as receivers get them on their own device, and on a CPU."""
    compressor, nodes, width = make(), np.arange(len(rows_nd)), rows_nd.shape[1]
    if compressor is None:
        return rows_nd
    device = compressor.device_for(rows_nd.device)
    data = compressor.encode(rows_nd.to(device), nodes, 1)
    return torch.stack([compressor.decode(data.to(where), nodes, 1, width).cpu() for where in (device, "cpu")])


def _rows(n: int, width: int) -> Tensor:
    """Return rows whose spreads differ, so that rounding decides no choice among them."""
    values = random.normals(0, "self-check", np.arange(n)[:, None], np.arange(width))
    return torch.from_numpy(0.5 + values * (1 + random.permutation(0, "self-check", 0, 0, n)[:, None] / 4)).float()


def _compare(name: str, function: Callable[[Tensor], Tensor], inputs: Iterable[Tensor]) -> None:
    """Compare the devices on the first input for which the CPU gives a result that is not random."""
    for rows_nd in inputs:
        with sandbox(draws=0), noting_draws() as draws:
            before = global_states()
            try:
                expected = function(rows_nd)
            except Exception as error:  # the user's code may need a GPU, or rows of the model's size
                reason = f"it does not run on the CPU with a small input ({error})"
                continue
            if draws or global_states() != before:
                reason = "it draws from a global random generator"
                break
            return _require_same(name, function, rows_nd, expected)
    log.warning("%s was not checked against the CPU: %s", name, reason)


def _require_same(name: str, function: Callable[[Tensor], Tensor], rows_nd: Tensor, expected: Tensor) -> None:
    where = f"on the GPU ({name_of('cuda')}, torch {torch.__version__})"
    remedy = "write `device: cpu`, or try another build of torch; if the code is kuiper's own, please report this"
    size = float(expected.nan_to_num(0, 0, 0).abs().max())
    for settings in (nullcontext(), exact_kernels(torch.device("cuda"))):  # the job's TF32 may explain a difference
        try:
            with settings:
                found = function(rows_nd.to("cuda")).cpu()
        except Exception as error:
            raise JobFailed(f"self-check: {name} works on the CPU and fails {where}: {error}", remedy) from error
        if torch.allclose(found, expected, rtol=0, atol=TOLERANCE * size, equal_nan=True):
            return
    off = float((found - expected).abs().max())
    message = f"self-check: {name} differs {where} from the CPU by {off:.2g}, in values of up to {size:.2g}"
    if not torch.allclose(found, expected, rtol=0, atol=WRONG * size, equal_nan=True):
        raise JobFailed(message, remedy)
    log.warning("%s, which may be rounding", message)
