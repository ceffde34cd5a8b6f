"""Imports and first steps that simulations share: they are forked from a process that has done them."""

from __future__ import annotations

import copy
import io
import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import redirect_stderr, suppress
from pathlib import Path
from typing import Any

import torch

from kuiper.cluster.remote.survey import has_driver
from kuiper.data import kept
from kuiper.run import read_config
from kuiper.runtime.process import Process
from kuiper.runtime.trial_run import compute_limit

STEPS = 2
SECONDS = 3.0
"""CPU time after which a trial ends early. Slower jobs gain little from it, and the whole queue waits meanwhile."""

torch.set_num_threads(1)
torch.autograd.set_multithreading_enabled(False)  # a fork has none of the other threads
kept.keep()
_seen: set[str] = set()
"""Choices of the jobs that were tried."""


def prepare(words: Sequence[str]) -> None:
    """Try the first steps of a job that chooses what none before it did: all that it imports and compiles stays here.

    Nothing is tried that may use a GPU, for no fork could use it then, or that has modules of the user's own.

    Args:
        words: that follow `python -m kuiper.run`: run directory and rank.
    """
    config = read_config(Path(words[0]))
    chosen = set(_choices(config["conf"]))
    on_cpu = os.environ.get("CUDA_VISIBLE_DEVICES") == "" or not has_driver()
    if chosen <= _seen or not on_cpu or config["job"]["allow"] or config["conf"]["pool"]:
        return
    _seen.update(chosen)
    with suppress(Exception):  # the job itself will say what is wrong with it
        _try(config)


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
