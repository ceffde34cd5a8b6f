"""Choice of the parameters that are trained: freezing by name, and LoRA adapters (Hu et al. 2022)."""

import re
import warnings
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from functools import wraps
from types import MethodType
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only

from kuiper.errors import SpecError
from kuiper.models.pretrained.checkpoint import library

_PEFT_PREFIX = "base_model.model."
_RANDOM_FACTORS = {"lora_A", "lora_embedding_B"}
"""peft initializes these at random and the other factors to zero. For embeddings, it swaps the roles of A and B."""


def freeze_parameters(module: nn.Module, patterns: Sequence[str]) -> None:
    """Stop training the matching parameters, and put frozen BatchNorm layers in evaluation mode.

    Args:
        patterns: shell-style patterns for the name of a parameter, or of a module that contains it. A leading "!"
            exempts the matches from earlier patterns. Names are those of the model without peft's prefix.

    Raises:
        SpecError: a pattern matches nothing, or nothing is left to train.
    """
    named = {name.replace(_PEFT_PREFIX, "", 1): one for name, one in module.named_parameters(remove_duplicate=False)}
    frozen: set[nn.Parameter] = set()
    for pattern in map(str, patterns):
        glob = pattern.removeprefix("!")
        matches = {one for name, one in named.items() if fnmatchcase(name, glob) or fnmatchcase(name, f"{glob}.*")}
        if not matches:
            starts = list(dict.fromkeys(".".join(name.split(".")[:-1][:2]) or name for name in named))
            raise SpecError(
                f"{pattern!r} matches no parameter",
                f"their names start with {', '.join(starts[:20])}",
                key="model.freeze",
            )
        frozen = frozen | matches if glob == pattern else frozen - matches
    for parameter in frozen:
        parameter.requires_grad_(False)
    if not _is_trained(module):
        raise SpecError(f"{list(patterns)} leaves nothing to train", "exempt the head with '!NAME'", key="model.freeze")
    for name, layer in module.named_modules():
        if isinstance(layer, nn.modules.batchnorm._BatchNorm):
            owner = layer if layer.affine else module.get_submodule(name.rpartition(".")[0])
            layer.train(_is_trained(owner, adapters=False))


def freeze_in_bfloat16(module: nn.Module) -> None:
    """Store the frozen weight matrices in bfloat16 and all else in float32, and make `forward` run under autocast.

    Biases and normalization layers are small, and some of their kernels refuse mixed dtypes. Outputs are float32.
    """
    model = next(each for each in module.modules() if isinstance(each, library("transformers").PreTrainedModel))
    sensitive = [re.compile(name) for name in model._keep_in_fp32_modules_strict]
    for name, tensor in (*module.named_parameters(), *module.named_buffers()):
        frozen = isinstance(tensor, nn.Parameter) and not tensor.requires_grad and not in_adapter(name)
        halved = frozen and tensor.dim() > 1 and not any(each.search(name) for each in sensitive)
        if tensor.is_floating_point():
            tensor.data = tensor.data.to(torch.bfloat16 if halved else torch.float32)
    forward = type(model).forward

    @wraps(forward)
    def under_autocast(self: Any, *args: Any, **kwargs: Any) -> Any:
        with torch.autocast(self.device.type, torch.bfloat16):
            outputs = forward(self, *args, **kwargs)
        return tree_map_only(Tensor, lambda each: each.float() if each.is_floating_point() else each, outputs)

    model.forward = MethodType(under_autocast, model)  # a deep copy binds it to the copy


def head_modules(model: Any) -> list[str]:
    """Return the names of the modules that a task adds to the backbone."""
    if model.config.model_type == "timm_wrapper":
        heads = model.timm_model.get_classifier()
        heads = heads if isinstance(heads, tuple) else (heads,)
        return [name for name, layer in model.named_modules() if layer in heads]
    return [name for name, layer in model.named_children() if layer is not model.base_model and _is_trained(layer)]


def add_lora(
    model: Any, options: Mapping[str, Any], new: Sequence[str], task: str | None, revision: str | None, classifier: bool
) -> nn.Module:
    """Freeze a model and add an adapter to it. New modules and a classifier's head are trained in full.

    Args:
        options: `r` (8), `alpha` (8), `dropout` (0) and `targets`: last parts of the names of the adapted modules,
            or "all-linear"; by default peft's choice for the architecture. `method`: "fedit" trains both factors
            (Zhang et al. 2024), and "ffa" freezes the random one (Sun et al. 2024).
        new: names of the parameters that the checkpoint did not supply.
        task: peft's task type.
        revision: of the base model, recorded in the adapter.
        classifier: True if the model has a classification head.

    Raises:
        SpecError: a target is not in the model or cannot be adapted.
    """
    peft = library("peft")
    whole = sorted({*(head_modules(model) if classifier else ()), *(name.rpartition(".")[0] for name in new)})
    whole = [name for name in whole if not any(name.startswith(f"{other}.") for other in whole)]
    kinds = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Embedding, library("transformers").Conv1D)
    layers = [
        name
        for name, layer in model.named_modules()
        if isinstance(layer, kinds) and not any(f"{name}.".startswith(f"{head}.") for head in whole)
    ]
    remedy = f"set `targets` to all-linear, or to a list of {', '.join(sorted({n.split('.')[-1] for n in layers}))}"
    targets = options.get("targets")
    if isinstance(targets, str) and targets != "all-linear":
        targets = [targets]
    for target in targets if isinstance(targets, list) else ():  # peft ignores a misspelled one beside a valid one
        if not any(f".{name}".endswith(f".{target}") for name in layers):
            raise SpecError(f"the target {target!r} matches no layer of the backbone", remedy, key="model.lora")
    config = peft.LoraConfig(
        task_type=task,
        r=options.get("r", 8),
        lora_alpha=options.get("alpha", 8),
        lora_dropout=options.get("dropout", 0.0),
        target_modules=targets,
        modules_to_save=whole or None,
    )
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "fan_in_fan_out")  # peft corrects it for GPT-2's layers, and says so
            adapted: nn.Module = peft.get_peft_model(model, config, revision=revision)
    except ValueError as error:
        raise SpecError(f"{' '.join(str(error).split())[:300]}", remedy, key="model.lora") from error
    if options.get("method") == "ffa":
        for name, parameter in adapted.named_parameters():
            if _RANDOM_FACTORS.intersection(name.split(".")):
                parameter.requires_grad_(False)
    return adapted


def has_adapter(module: nn.Module) -> bool:
    """Tell whether a module is or contains a peft model."""
    return any(hasattr(each, "peft_config") for each in module.modules())


def in_adapter(name: str) -> bool:
    """Tell whether a tensor of a peft model belongs to the adapter or the head, as opposed to the base model."""
    return "lora_" in name or ".modules_to_save." in name or name.startswith("classifier.")


def _is_trained(module: nn.Module, adapters: bool = True) -> bool:
    return any(one.requires_grad for name, one in module.named_parameters() if adapters or "lora_" not in name)
