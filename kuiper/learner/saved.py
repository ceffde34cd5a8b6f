"""The trained model of a run: its weights in model.safetensors, and in model.json how to build the module.

Nothing in either file is run. `load` builds only what is in a known module, or in one that the caller allows.
"""

from __future__ import annotations

import json
import re
import shutil
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError
from safetensors.torch import load_file, save

from kuiper.compat import formats
from kuiper.config.instantiate import call, factory
from kuiper.config.targets import mentioned
from kuiper.errors import RecordError, SpecError
from kuiper.models import pretrained
from kuiper.models.pretrained.checkpoint import Checkpoint
from kuiper.models.pretrained.export import Exporter, load_export
from kuiper.models.pretrained.model import PRETRAINED
from kuiper.record.atomic import REMEDY, write_bytes, write_json
from kuiper.record.plain import finite, plain
from kuiper.score import ACCURACY, Score

WEIGHTS, ABOUT = "model.safetensors", "model.json"
PRIVATE_WEIGHTS = "private.safetensors"
FORMAT = formats.VERSIONS[ABOUT]
BUILDS = "kuiper.models.", "torch.nn.", "torchvision.models."
"""Modules from which a saved model may be built."""
EXPORT = "pretrained"
"""Folder beside the two files that holds a pretrained model in the format of transformers or peft."""
REMOTE_CODE = "transformers_modules."
"""The package into which transformers imports the code that comes with a model."""


class ModelWriter:
    """Writes the model that an evaluation has scored: the last of a run, or the best so far.

    The best one is chosen by the leading score on the validation set; where there is none, on the test set.

    Args:
        folder: of the two files.
        keep: 'last', 'best' or 'none'.
        about: how the module is built: `model`, `shape`, `classes`, `offered`, and more for people.
        score: the one that leads.
        exporter: of a pretrained model.
    """

    def __init__(
        self,
        folder: Path | None = None,
        keep: str = "none",
        about: Mapping[str, Any] | None = None,
        score: Score = ACCURACY,
        exporter: Exporter | None = None,
    ) -> None:
        self._folder = folder or Path()
        self.keep = keep
        self._about = dict(about or {})
        self._score = score
        self._best: float | None = None
        self._exporter = exporter

    def saves(self, name: str) -> bool:
        """Tell whether a tensor of the state dict is saved."""
        return self._exporter is None or self._exporter.saves(name)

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
            state: puts it into the module and returns its tensors by name; called only if it is written.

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
        if self._exporter is not None:
            _export(self._exporter, self._folder / EXPORT)
        about["scores"] = {name: value for name, value in scores.items() if isinstance(value, int | float)}
        write_json(self._folder / ABOUT, finite(plain({"format": FORMAT, **about})))

    def write_private(self, tensors: dict[str, torch.Tensor]) -> None:
        """Write the private tensors of this process's clients."""
        write_bytes(self._folder / PRIVATE_WEIGHTS, save(tensors))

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
        if group["_target_"] == PRETRAINED:
            return _load_pretrained(folder / EXPORT, group, offered, allow)
        if any(str(target).startswith(pretrained.__name__) for target in mentioned(group)):
            raise ValueError("it names a loader, which could run a model's own code")
        for target in mentioned(group) if group.get("_inline_") else ():  # nested calls could combine helper functions
            if not (_is_network(target) or target.startswith(tuple(allow))):
                remedy = f"if you trust it, pass allow=[{target.rpartition('.')[0] + '.'!r}]"
                raise SpecError(f"_target_: {target!r} is not on the allow-list", remedy)
        make = factory(group, allow, BUILDS)
    except (KeyError, TypeError, ValueError) as error:
        raise _damaged(folder / ABOUT, f"{type(error).__name__}: {error}") from error
    with torch.random.fork_rng(devices=[]):  # initial weights are drawn, and the caller's draws stay as they are
        module = call(group, make, {"shape": shape, "classes": classes}, **offered)
    try:
        module.load_state_dict(load_file(folder / WEIGHTS))
    except Exception as error:  # safetensors' own is nothing more special
        raise _damaged(folder / WEIGHTS, str(error).partition("\n")[0]) from error
    built: torch.nn.Module = module.eval()
    return built


def _is_network(target: str) -> bool:
    """Return True for the name of a layer of torch or a model of torchvision."""
    return re.fullmatch(r"torch\.nn\.[A-Z]\w*|torchvision\.models\.(?!get_|list_)[A-Za-z]\w*", target) is not None


def _export(exporter: Exporter, folder: Path) -> None:
    """Write to a temporary folder first, so that no reader finds half a file."""
    try:
        folder.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=f".{folder.name}-", dir=folder.parent) as partial:
            exporter.write(Path(partial))
            for file in Path(partial).iterdir():
                if file.is_dir():  # further chat templates
                    shutil.rmtree(folder / file.name, ignore_errors=True)
                file.replace(folder / file.name)
    except (OSError, SafetensorError) as error:
        raise RecordError(f"cannot write {folder}: {error}", REMEDY) from error


def _load_pretrained(
    folder: Path, group: Mapping[str, Any], offered: Mapping[str, Any], allow: Sequence[str]
) -> torch.nn.Module:
    base = Checkpoint(group["name"], group.get("revision"), bool(group.get("trust_remote_code")))
    if base.trust_remote_code and not REMOTE_CODE.startswith(tuple(allow)):
        raise SpecError(f"{base.name} runs its own Python code", f"if you trust it, pass allow=[{REMOTE_CODE!r}]")
    try:
        with torch.random.fork_rng(devices=[]):
            return load_export(
                folder, base, offered["per_token"], offered["causal"], group.get("pooling", "model")
            ).eval()
    except (OSError, ValueError, RuntimeError, SafetensorError) as error:
        raise _damaged(folder, str(error).partition("\n")[0]) from error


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
