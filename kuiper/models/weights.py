"""Weights that a model starts from, read from a local file; nothing in it is run."""

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from kuiper.errors import SpecError
from kuiper.models._shapes import fitted
from kuiper.models.pretrained.tuning import has_adapter, in_adapter
from kuiper.models.state_file import is_dense, load_state, restore

log = logging.getLogger(__name__)
_EXTRA_STATE = "_extra_state"
_NAMED = 3
"""Weights that an error names."""


def load_weights(module: nn.Module, file: Path, name: str = "") -> None:
    """Copy the weights of a file to the parameters and buffers of the same names.

    The output layer may be missing or of another shape, as for other classes: it keeps its values, and a warning names
    it. The first convolution of a network for colour images is fitted to other channels.

    Args:
        file: `*.safetensors`, or any other file that `torch.save` wrote of a state dict, alone or under "state_dict".
        name: of the file in messages, where it is a copy.

    Raises:
        SpecError: the file cannot be read or holds more than tensors, or another weight is missing or of another shape.
    """
    name = name or str(file)
    given, own, unfit = _read(file, name), module.state_dict(), dict[str, str]()
    if has_adapter(module):  # a run saves an adapter without its base model
        own = {key: tensor for key, tensor in own.items() if key in given or in_adapter(key)}
    others = {}
    for key, tensor in own.items():
        found = given.get(key)
        if key.endswith(_EXTRA_STATE):
            if key in given:
                others[key] = found
            else:
                unfit[key] = f"{key} is not in it"
            continue
        if found is not None and found.dim() == tensor.dim() == 4 and found.shape[2:] == tensor.shape[2:]:
            found = found if found.shape[1] == tensor.shape[1] else fitted(found, tensor.shape[1])
        if found is None:
            unfit[key] = f"{key} is not in it"
        elif found.shape != tensor.shape:
            unfit[key] = f"{key} has shape {list(found.shape)}, and the model's has {list(tensor.shape)}"
        elif is_dense(tensor):
            tensor.copy_(found.to_dense())
        else:
            others[key] = found if found.layout is tensor.layout else found.to_sparse(layout=tensor.layout)
    if others:
        restore(module, others, strict=False)
    parameters = [key for key, _ in module.named_parameters()]
    output = parameters[-1].rpartition(".")[0] if parameters else ""
    wrong = [key for key in parameters if key in unfit and key.rpartition(".")[0] != output]
    if wrong or len(unfit) == len(own):
        wrong = wrong or list(unfit)
        more = f"; and {len(wrong) - _NAMED} more" if len(wrong) > _NAMED else ""
        raise SpecError(
            f"{name} does not fit the model: {'; '.join(unfit[key] for key in wrong[:_NAMED])}{more}; "
            f"it has {', '.join(list(given)[:_NAMED])}",
            "give weights of the same model with the same parameters; only the output layer may differ",
            key="init_from",
        )
    if unfit:
        log.warning("%s: %d weights start as drawn: %s", name, len(unfit), "; ".join(list(unfit.values())[:10]))
    if unused := [key for key in given if key not in own]:
        log.warning("%s: %d weights are not in the model: %s", name, len(unused), ", ".join(unused[:10]))


def weight_names(file: Path) -> list[str]:
    """Return the names of the weights in a file of `load_weights`."""
    return list(_read(file, str(file)))


def _read(file: Path, name: str) -> Mapping[str, Any]:
    """Return tensors and extra state by name."""
    try:
        if file.suffix == ".safetensors":
            content: Any = load_state(file)
        else:
            content = torch.load(file, map_location="cpu", weights_only=True)
    except Exception as error:  # damaged files raise any, and safetensors' own is nothing more special
        reason = str(error).partition("\n")[0] or type(error).__name__
        raise SpecError(f"{name} cannot be read: {reason}", "save the model's state_dict()", key="init_from") from error
    content = content.get("state_dict", content) if isinstance(content, Mapping) else {}
    if not content or not all(
        isinstance(each, Tensor) or str(key).endswith(_EXTRA_STATE) for key, each in content.items()
    ):
        raise SpecError(f"{name} holds no weights by name", "save the model's state_dict()", key="init_from")
    return {name.removeprefix("module."): tensor for name, tensor in content.items()}
