"""The trained model of a run: its weights in model.safetensors, and in model.json how to build the module.

Nothing in either file is run. `load` builds only what is in a known module, or in one that the caller allows.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file, save

from kuiper.compat import formats
from kuiper.config.instantiate import factory, offer
from kuiper.errors import RecordError
from kuiper.record.atomic import write_bytes, write_json
from kuiper.record.plain import finite, plain
from kuiper.score import ACCURACY, Score

WEIGHTS, ABOUT = "model.safetensors", "model.json"
FORMAT = formats.VERSIONS[ABOUT]
BUILDS = "kuiper.models.", "torch.nn.", "torchvision.models."
"""Modules from which a saved model may be built."""


class ModelWriter:
    """Writes the model that an evaluation has scored: the last of a run, or the best so far.

    The best one is chosen by the leading score on the validation set; where there is none, on the test set.

    Args:
        folder: of the two files.
        keep: 'last', 'best' or 'none'.
        about: how the module is built: `model`, `shape`, `classes`, `offered`, and more for people.
        score: the one that leads.
    """

    def __init__(
        self,
        folder: Path | None = None,
        keep: str = "none",
        about: Mapping[str, Any] | None = None,
        score: Score = ACCURACY,
    ) -> None:
        self._folder = folder or Path()
        self.keep = keep
        self._about = dict(about or {})
        self._score = score
        self._best: float | None = None

    def offer(
        self,
        step: int,
        last: bool,
        scores: Mapping[str, Any],
        source: str,
        state: Callable[[], dict[str, torch.Tensor]],
    ) -> None:
        """Write a model if it is to be kept.

        Args:
            step: after which it was evaluated.
            last: True after the last step.
            scores: of this model.
            source: the node, or nodes, that it is of.
            state: returns its parameters and buffers by name; called only if it is written.

        Raises:
            RecordError: it cannot be written.
        """
        about = {**self._about, "of": source, "step": step, "saved": self.keep}
        if self.keep == "best":
            by = self._chosen_by(scores)
            value = float(scores[by])
            if value != value or (self._best is not None and self._score.reaches(self._best, value)):
                return
            self._best = value
            about |= {"by": by, "best": value}
        elif self.keep == "none" or not last:
            return
        write_bytes(self._folder / WEIGHTS, save(state()))
        about["scores"] = {name: value for name, value in scores.items() if isinstance(value, int | float)}
        write_json(self._folder / ABOUT, finite(plain({"format": FORMAT, **about})))

    def resume(self, step: int) -> None:
        """Go on after `step`; a best model of a later step, which is run again, no longer counts."""
        if self.keep != "best" or not (self._folder / ABOUT).exists():
            return
        about = _read(self._folder / ABOUT)
        self._best = about.get("best") if about.get("step", 0) <= step else None

    def _chosen_by(self, scores: Mapping[str, Any]) -> str:
        held_out = f"validation_{self._score.name}"
        return held_out if held_out in scores else self._score.name


def load(folder: str | Path, allow: Sequence[str] = ()) -> torch.nn.Module:
    """Build the model that a run has saved, with its weights, on the CPU and in evaluation mode.

    Args:
        folder: a run directory, or the folder that holds model.safetensors and model.json.
        allow: prefixes of modules of your own from which the model may be built, such as "mymodels."; they must be
            importable.

    Raises:
        RecordError: there is no model, or its files are damaged.
        SpecError: the model is built by a module that is not allowed.
    """
    folder = Path(folder)
    folder = folder / "ps" if (folder / "ps").is_dir() else folder
    if not (folder / ABOUT).exists():
        raise RecordError(
            f"{folder} has no {ABOUT}: the run has saved no model",
            "run it to the end with `save_model: last`; `kuiper collect JOB` brings the files from other hosts",
        )
    about = _read(folder / ABOUT)
    try:
        group, shape = dict(about["model"]), tuple(int(side) for side in about["shape"])
        offered, classes = dict(about["offered"]), int(about["classes"])
        make = factory(group, allow, BUILDS)
    except (KeyError, TypeError, ValueError) as error:
        raise _damaged(folder / ABOUT, f"{type(error).__name__}: {error}") from error
    with torch.random.fork_rng(devices=[]):  # initial weights are drawn, and the caller's draws stay as they are
        module = offer(make, shape, classes, **offered)
    try:
        module.load_state_dict(load_file(folder / WEIGHTS))
    except Exception as error:  # safetensors' own is nothing more special
        raise _damaged(folder / WEIGHTS, str(error).partition("\n")[0]) from error
    built: torch.nn.Module = module.eval()
    return built


def _read(path: Path) -> dict[str, Any]:
    try:
        about = json.loads(path.read_bytes())
    except (OSError, ValueError) as error:
        raise _damaged(path, str(error)) from error
    if not isinstance(about, dict):
        raise _damaged(path, "it holds no object")
    formats.require_known(path, about)
    return about


def _damaged(path: Path, reason: str) -> RecordError:
    return RecordError(f"{path} cannot be used: {reason}", "it is damaged, or of another model; run the job again")
