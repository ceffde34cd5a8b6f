"""A hook for the modules into which the user's code loads the weights of other nodes."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from torch import nn


def require_only(shared: Collection[str], module: nn.Module, keys: Any) -> None:
    """Let `load_state_dict` accept a node's weights, which lack the tensors that no node sends."""
    keys.missing_keys[:] = [name for name in keys.missing_keys if name in shared]
