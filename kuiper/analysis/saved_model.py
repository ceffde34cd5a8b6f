"""Load the model that a run has saved.

Nothing in its files is run. `load` builds only what is in a known module, or in one that the caller allows.
"""

import re
import warnings
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError

from kuiper._base.tensors import in_eval_mode, owner
from kuiper.config.artifact_manifest import REMOTE_CODE
from kuiper.config.instantiate import call, factory
from kuiper.config.targets import mentioned
from kuiper.data.preprocessing import read_preprocessing
from kuiper.data.table.predict import Preprocessing
from kuiper.errors import RecordError, SpecError
from kuiper.learner.saved import ABOUT, ATTRIBUTES, EXPORT, WEIGHTS, damaged, read_about, source_digests
from kuiper.models import pretrained
from kuiper.models.pretrained.checkpoint import Checkpoint
from kuiper.models.pretrained.export import load_export
from kuiper.models.pretrained.model import PRETRAINED
from kuiper.models.state_file import load_state, restore
from kuiper.record.metrics import read_metrics
from kuiper.results.caveats import CaveatWarning, caveat_lines, caveats_in
from kuiper.results.model_copy import replaced_at
from kuiper.results.preprocessing import PREPROCESSING

BUILDS = "kuiper.models.", "torch.nn.", "torchvision.models."
"""Modules from which a saved model may be built."""


def load(folder: str | Path, allow: Sequence[str] = ()) -> torch.nn.Module:
    """Build the model that a run has saved, with its weights, on the CPU and in evaluation mode.

    Args:
        folder: a run directory, or the folder that holds model.safetensors and model.json.
        allow: prefixes of modules of your own from which the model may be built, such as "mymodels."; they must be
            importable.

    Raises:
        RecordError: there is no model, its files are damaged, or they were copied before the run replaced them.
        SpecError: the model is built by a module that is not allowed.
    """
    folder = Path(folder)
    folder = folder / "ps" if (folder / "ps").is_dir() else folder
    if not (folder / ABOUT).exists():
        raise RecordError(
            f"{folder} has no {ABOUT}: the run has saved no model",
            "`kuiper collect JOB` brings it from another host; a job saves one as it ends or stops, once it has been "
            "evaluated, and a study only with `save_model: last`",
        )
    about = read_about(folder / ABOUT)
    _check_age(folder, about)
    run_dir = folder.absolute().parent
    for line in caveat_lines(caveats_in(run_dir)) if folder.name == "ps" else ():
        warnings.warn(f"{folder.parent}: {line}", CaveatWarning, stacklevel=2)
    try:
        group, shape = dict(about["model"]), tuple(int(side) for side in about["shape"])
        offered, classes = dict(about["offered"]), int(about["classes"])
        if group["_target_"] == PRETRAINED:
            return _with_attributes(_load_pretrained(folder / EXPORT, group, offered, allow), folder, about)
        if any(str(target).startswith(pretrained.__name__) for target in mentioned(group)):
            raise ValueError("it names a loader, which could run a model's own code")
        for target in mentioned(group) if group.get("_inline_") else ():  # nested calls could combine helper functions
            if not (_is_network(target) or target.startswith(tuple(allow))):
                remedy = f"if you trust it, pass allow=[{target.rpartition('.')[0] + '.'!r}]"
                raise SpecError(f"_target_: {target!r} is not on the allow-list", remedy)
        make = factory(group, allow, BUILDS)
    except (KeyError, TypeError, ValueError) as error:
        raise damaged(folder / ABOUT, f"{type(error).__name__}: {error}") from error
    with torch.random.fork_rng(devices=[]):  # initial weights are drawn, and the caller's draws stay as they are
        module = call(group, make, {"shape": shape, "classes": classes}, **offered)
    for name, digest in source_digests(module, group["_target_"]).items():
        if about.get("sources", {}).get(name, digest) != digest:
            warnings.warn(
                f"the module {name} has changed since this model was trained, so its outputs may differ. Its copy "
                "is in <log_path>/.code/<digest>/spec, with the digest from its code.json; put that first on sys.path",
                stacklevel=2,
            )
    try:
        restore(module, load_state(folder / WEIGHTS))
    except Exception as error:  # safetensors' own is nothing more special
        raise damaged(folder / WEIGHTS, str(error).partition("\n")[0]) from error
    return in_eval_mode(_with_attributes(module, folder, about))


def _with_attributes(module: torch.nn.Module, folder: Path, about: Mapping[str, Any]) -> torch.nn.Module:
    """Set the changed buffers and attributes that are not in a module's state dict, and warn of those not saved."""
    if lacking := about.get("lacks"):
        text = f"server_update set {', '.join(lacking)}, which cannot be saved without pickle"
        warnings.warn(f"{folder}: {text}; the model may score differently than in the run", CaveatWarning, stacklevel=3)
    try:
        for name, value in load_state(folder / ATTRIBUTES).items() if about.get("attributes") else ():
            setattr(*owner(module, name), value)
    except (OSError, AttributeError, TypeError, SafetensorError) as error:
        raise damaged(folder / ATTRIBUTES, str(error).partition("\n")[0]) from error
    return module


def _check_age(folder: Path, about: Mapping[str, Any]) -> None:
    """Refuse a copy of a model that the run has replaced, and warn of one from another step than the last scores."""
    try:
        events = read_metrics(folder / "metrics.jsonl")
    except RecordError:  # A model is usable without its record.
        return
    step, unit = about.get("step"), about.get("unit", "step")
    others = (event["model_step"] for event in events if event.get("model_step") not in (None, step))
    if newer := next(others, None) or replaced_at(folder):
        when = "when it repeated that step" if newer == step else f"at step {newer}"
        raise RecordError(
            f"{folder} has the model of step {step}, which the run replaced {when}",
            "`kuiper collect JOB` brings the newer one from its host",
        )
    scored = max((event["step"] for event in events if event.get("event") == "evaluation"), default=0)
    if about.get("saved") == "last" and step and scored not in (0, step):
        text = f"{folder} has the model of {unit} {step}, but the run's last scores are of {unit} {scored}"
        warnings.warn(text, CaveatWarning, stacklevel=3)


def load_preprocessing(folder: str | Path) -> Preprocessing:
    """Return the preprocessing that a run has saved with its model. `folder` is as for `load`.

    Raises:
        RecordError: there is none.
    """
    folder = Path(folder)
    folder = folder / "ps" if (folder / "ps").is_dir() else folder
    if not (saved := read_preprocessing(folder / WEIGHTS)):
        remedy = "kuiper 0.3.0 and earlier saved none; otherwise run the job to the end with `save_model: last`"
        raise RecordError(f"{folder} has no {PREPROCESSING}", remedy)
    return Preprocessing(saved)


def _load_pretrained(
    folder: Path, group: Mapping[str, Any], offered: Mapping[str, Any], allow: Sequence[str]
) -> torch.nn.Module:
    base = Checkpoint(group["name"], group.get("revision"), bool(group.get("trust_remote_code")))
    if base.trust_remote_code and not REMOTE_CODE.startswith(tuple(allow)):
        raise SpecError(f"{base.name} runs its own Python code", f"if you trust it, pass allow=[{REMOTE_CODE!r}]")
    try:
        with torch.random.fork_rng(devices=[]):
            return load_export(folder, base, offered["per_token"], offered["causal"], group).eval()
    except (OSError, ValueError, RuntimeError, SafetensorError) as error:
        raise damaged(folder, str(error).partition("\n")[0]) from error


def _is_network(target: str) -> bool:
    """Return True for the name of a layer of torch or a model of torchvision."""
    return re.fullmatch(r"torch\.nn\.[A-Z]\w*|torchvision\.models\.(?!get_|list_)[A-Za-z]\w*", target) is not None
