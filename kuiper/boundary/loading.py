"""Hooks for the modules into which the user's code loads the weights of other nodes."""

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any

from torch import Tensor, nn

from kuiper._base.score.undefined import warn_once
from kuiper._base.tensors import named_tensors, same_values, storage_of
from kuiper.boundary.client_weights import SERVING


def require_only(shared: Collection[str], module: nn.Module, keys: Any) -> None:
    """Let `load_state_dict` accept a node's weights, which lack the tensors that no node sends."""
    keys.missing_keys[:] = [name for name in keys.missing_keys if name in shared]


def watch_tied_tensors(module: nn.Module, names: Mapping[str, str]) -> None:
    """Let `load_state_dict` warn of different values for one tensor. `names` maps each key to a tensor's first name."""
    tensors = named_tensors(module)
    hooks: dict[Any, Any] = module._load_state_dict_pre_hooks  # A registered hook could not be checkpointed.
    for name in dict.fromkeys(name for key, name in names.items() if key != name):
        hooks[name] = partial(_report_conflict, tensors[name], [key for key in names if names[key] == name])


def _report_conflict(tensor: Tensor, keys: Sequence[str], loaded: Mapping[str, Any], prefix: str, *_: Any) -> None:
    given = [(key, loaded.get(prefix + key)) for key in keys]
    # An entry that is still the module's own memory overwrites nothing.
    written = [
        (key, each) for key, each in given if isinstance(each, Tensor) and storage_of(each) != storage_of(tensor)
    ]
    for key, values in written[:-1] if SERVING else ():
        last, last_values = written[-1]
        if not same_values(values.detach().to(tensor), last_values.detach().to(tensor)):
            warn_once(
                SERVING[-1],
                "tied",
                f"server_update: it loads different values for {key} and {last}, which are one tensor, so only "
                f"{last} takes effect; `client.weights` lists one name of each tensor, so use `client.state_dict()`",
            )
