"""Checks of `model: pretrained` that need neither torch nor the model."""

import os
import re
from typing import TYPE_CHECKING

from kuiper import registry
from kuiper.files.user_paths import is_path
from kuiper.spec import schema
from kuiper.spec.schema import Key

if TYPE_CHECKING:
    from kuiper.config.sizes import Conf, Report
    from kuiper.spec.job import Spec

_LORA = {
    "r": Key("int", low=1, high=65536),
    "alpha": Key("float", above=0),
    "dropout": Key("float", low=0, high=0.99),
    "targets": Key("list", items="text", null=True),
    "method": Key("text", choices=("fedit", "ffa")),
}
_PEFT_NAMES = {"rank": "r", "lora_alpha": "alpha", "lora_dropout": "dropout", "target_modules": "targets"}
_REPOSITORY = re.compile(r"(\w[\w.-]*/)?\w[\w.-]*")


def check_pretrained(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """Check the model's name and LoRA options, and that the dataset can use its preprocessing."""
    model, dataset = conf["model"], conf["dataset"]
    if model.get("_inputs_") != "raw":
        return
    name, beside = model["name"], spec.path.parent / model["name"]
    if name.startswith(".") or (
        not is_path(name) and (not _REPOSITORY.fullmatch(name) or os.path.exists(beside / "config.json"))
    ):
        remedy = "write a folder that exists beside the spec as ./NAME, or a repository as owner/name"
        report("model.name", f"is {schema.shown(name)}, which is a relative path or not a repository", remedy)
    fitting = {each: about["_target_"] for each, about in registry.table("dataset").items() if about.get("_raw_")}
    is_raw = dataset["_target_"] in fitting.values()
    if dataset["_target_"].startswith("kuiper.") and not is_raw:
        message = f"is {dataset['_name_']}, which has no raw texts or images for a pretrained model to preprocess"
        report("dataset", message, f"choose one of {', '.join(fitting)}, or a dataset of your own")
    elif is_raw:
        for key in filter(dataset.get, ("tokenizer", "normalize")):
            report(f"dataset.{key}", "is set, and a pretrained model brings its own preprocessing", "remove it")
    if model.get("lora") is not None:
        _check_lora(model, report)
    elif model.get("frozen_dtype") == "bfloat16" and not model.get("freeze"):
        report("model.frozen_dtype", "is bfloat16, and no weight is frozen", "set `lora` or `freeze`, or remove it")


def refuses_null(choice: Conf, name: str) -> bool:
    """Return True if a dotted parameter, such as `lora.r`, is a LoRA option that cannot be null."""
    outer, _, option = name.partition(".")
    return choice.get("_inputs_") == "raw" and outer == "lora" and not (option in _LORA and _LORA[option].null)


def _check_lora(model: Conf, report: Report) -> None:
    lora = model["lora"]
    if not model.get("weights", True):
        report("model.lora", "is set, and an adapter needs pretrained weights", "remove `lora` or `weights: false`")
    for key, value in lora.items():
        if key not in _LORA:
            remedy = f"write `{_PEFT_NAMES[key]}`" if key in _PEFT_NAMES else schema.nearest(key, _LORA)
            report("model.lora", f"has the unknown key {schema.shown(key)}", remedy)
        elif not (key == "targets" and isinstance(value, str)):
            lora[key], wrong = schema.check(_LORA[key], value)
            if wrong:
                report(f"model.lora.{key}", wrong, "correct it, or leave it out for the default")
