"""Imports and first steps that simulations share: they are forked from a process that has done them."""

import copy
import io
import os
import sys
import tempfile
import weakref
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stderr, suppress
from pathlib import Path
from typing import Any

import numpy as np
import torch

from kuiper import registry
from kuiper.agent.survey import has_driver
from kuiper.compat.keys import data_seed
from kuiper.data import kept
from kuiper.identity.code_digest import names_in
from kuiper.run import read_config
from kuiper.runtime.build.data import load_data
from kuiper.runtime.build.settings import Settings, Site
from kuiper.runtime.process import Process
from kuiper.runtime.trial_run import compute_limit
from kuiper.work import training  # noqa: F401 - for jobs with their own code

STEPS = 2
SECONDS = 3.0
"""CPU time after which a trial ends early. Slower jobs gain little from it, and the whole queue waits meanwhile."""

torch.set_num_threads(1)
torch.autograd.set_multithreading_enabled(False)  # a fork has none of the other threads
kept.keep()
for _finalizer in vars(weakref.finalize)["_registry"]:  # Each job would unregister torch's operators as it exits.
    _finalizer.atexit = False
_seen: set[str] = set()
"""Choices of the jobs that were tried."""
_split_bytes: dict[str, int] = {}
"""Size of the training samples without the validation set, for each dataset of which they can be kept."""
_splits: Counter[tuple[str, float, int]] = Counter()
"""Number of jobs so far, by dataset, validation fraction and seed."""


def prepare(words: Sequence[str]) -> None:
    """Try the first steps of a job that chooses what none before it did: all that it imports and compiles stays here.

    A validation split is made here when a second job needs it, so that later jobs do not each copy the training set.
    Nothing is tried that may use a GPU, for no fork could use it then. The user's code never runs here.

    Args:
        words: that follow `python -m kuiper.run`: run directory and rank.
    """
    config = read_config(Path(words[0]))
    if os.environ.get("CUDA_VISIBLE_DEVICES") != "" and has_driver():
        return
    if config["job"]["allow"]:
        config |= {"job": config["job"] | {"allow": []}, "conf": _stand_in(config["conf"])}
    conf = config["conf"]
    chosen, dataset, room = set(_choices(conf)), repr(conf.get("dataset")), kept.room()
    split = dataset, conf.get("validation"), data_seed(conf)
    _splits[split] += 1
    with suppress(Exception), _without_own_modules():  # the job itself will say what is wrong with it
        if not chosen <= _seen:
            _seen.update(chosen)
            _try(config)
        elif _splits[split] == 2 and 0 < _split_bytes.get(dataset, 0) <= room:
            load_data(Settings.of(config), Site())
    _split_bytes[dataset] = max(_split_bytes.get(dataset, 0), room - kept.room())


def after_fork() -> None:
    """Give a forked job what a new interpreter has. Python reseeds `random` by itself."""
    np.random.seed()
    torch.default_generator.seed()
    torch.autograd.set_multithreading_enabled(True)


def _stand_in(conf: Mapping[str, Any]) -> dict[str, Any]:
    """Return the job_conf of a similar job that needs nothing of the user's.

    It also needs no library for pretrained models or their datasets, which the user's modules may configure first.
    """
    built_in = dict(conf)
    for key, value in conf.items():
        if any("._target_=" in each and "._target_=kuiper." not in each for each in _choices(value)):
            name = registry.default(registry.table(key))
            built_in[key] = registry.chosen(key, name) if name else [] if isinstance(value, list) else None
    dataset = built_in["dataset"] or {}
    if "_shape_" not in dataset or dataset.get("download"):
        built_in["dataset"] = registry.chosen("dataset", "digits")
    return built_in | {"model": registry.chosen("model", "mlp")}


@contextmanager
def _without_own_modules() -> Iterator[None]:
    """Keep libraries from importing the user's modules at the top of the snapshot. A job imports its own copies."""
    names = {name.partition("/")[0].partition(".")[0] for name in names_in(Path.cwd())}
    hidden: dict[str, Any] = dict.fromkeys(names - sys.modules.keys())
    sys.modules.update(hidden)
    try:
        yield
    finally:
        for name in hidden:
            del sys.modules[name]


def _choices(value: Any, path: str = "") -> Iterator[str]:
    """Yield every text of a configuration with its path; numbers change nothing that is imported."""
    if isinstance(value, Mapping):
        for key, each in value.items():
            yield from _choices(each, f"{path}.{key}")
    elif isinstance(value, list):
        for each in value:
            yield from _choices(each, path)
    elif isinstance(value, str):
        yield f"{path}={value}"


def _try(config: Mapping[str, Any]) -> None:
    """Run a job for two steps, in a folder that goes again."""
    config = copy.deepcopy(dict(config))
    lengths = {name: STEPS for name in ("steps", "rounds") if config["conf"].get(name)} or {"steps": STEPS}
    config["conf"].update(epochs=None, tracker=[], **lengths)
    with tempfile.TemporaryDirectory(prefix="kuiper-") as folder, redirect_stderr(io.StringIO()):
        (Path(folder) / config["processes"][0]["name"]).mkdir()
        process = Process(config, Path(folder), 0)
        with process.recorder, compute_limit(SECONDS):
            process.run()
