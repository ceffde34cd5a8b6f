"""Torch optimizers that wrap others, as SAM, LARC and Lookahead do, and their whole state."""

from typing import Any

import torch
from torch.optim import Optimizer
from torch.utils._pytree import tree_leaves

_STANDARD = ("defaults", "state", "param_groups")


def nested(optimizer: Optimizer) -> list[Optimizer]:
    """Return an optimizer and all those in its attributes, the outermost first."""
    found = [optimizer]
    for each in found:
        found += [one for one in vars(each).values() if isinstance(one, Optimizer) and one not in found]
    return found


def innermost(optimizer: Optimizer) -> Optimizer:
    """Return the optimizer that finally applies the gradients."""
    return nested(optimizer)[-1]


def snapshot(optimizer: Optimizer, groups: int | None = None) -> list[dict[str, Any]]:
    """Return views of the state. Unlike `state_dict()`, it includes wrapped optimizers and plain attributes.

    Args:
        groups: the number of parameter groups to include; None for all.
    """
    return [
        {
            "state": [dict(each.state.get(parameter, {})) for parameter in _parameters(each, groups)],
            "shared": {key: value for key, value in each.state.items() if isinstance(key, str)},
            "groups": [{key: group[key] for key in group if key != "params"} for group in each.param_groups[:groups]],
            "attributes": {key: value for key, value in vars(each).items() if key not in _STANDARD and _is_data(value)},
            "generators": {key: one.get_state() for key, one in vars(each).items() if isinstance(one, torch.Generator)},
        }
        for each in nested(optimizer)
    ]


def load_snapshot(optimizer: Optimizer, saved: list[dict[str, Any]]) -> None:
    """Restore a `snapshot` in place, so that the optimizers keep sharing their groups."""
    for each, own in zip(nested(optimizer), saved, strict=True):
        each.state.update({one: state for one, state in zip(_parameters(each), own["state"], strict=True) if state})
        each.state.update(own["shared"])
        for group, options in zip(each.param_groups, own["groups"], strict=True):
            group.update(options)
        vars(each).update(own["attributes"])
        for key, state in own.get("generators", {}).items():  # Checkpoints of 0.4.0 have none.
            vars(each)[key].set_state(state.cpu().clone())


def _parameters(optimizer: Optimizer, groups: int | None = None) -> list[torch.Tensor]:
    return [parameter for group in optimizer.param_groups[:groups] for parameter in group["params"]]


def _is_data(value: Any) -> bool:
    """Return True for numbers and tensors, and for lists of them. References to parameters are not state."""
    leaves = tree_leaves(value) if isinstance(value, list | tuple) else [value]
    plain = all(isinstance(leaf, int | float | torch.Tensor) for leaf in leaves)
    return plain and not any(isinstance(leaf, torch.nn.Parameter) for leaf in leaves)
