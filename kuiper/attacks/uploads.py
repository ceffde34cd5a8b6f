"""Attacks on updates, applied to the tensors that clients upload beside their updates."""

from __future__ import annotations

import copy
from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np
import torch

from kuiper import random
from kuiper.attacks.adversary import Adversary

if TYPE_CHECKING:
    from kuiper.aggregation import Rule


class UploadAttack:
    """Attacks each floating-point tensor of the uploads separately, with its own state and random draws.

    Args:
        rule: the aggregator that an attack may search against.

    Attributes:
        state: of the attack, for all names.
    """

    def __init__(self, adversary: Adversary, rule: Rule | None) -> None:
        self._adversary, self._rule = adversary, rule
        self.state: dict[str, torch.Tensor] = {}

    def apply(self, step: int, nodes: np.ndarray, uploads: Sequence[dict[str, torch.Tensor]]) -> None:
        """Replace the tensors of attackers among the uploads of some nodes (m,)."""
        adversary = self._adversary
        is_attacker = np.isin(nodes, adversary.byzantine)
        if adversary.acts_on not in ("rows", "gather") or not is_attacker.any():
            return
        for name in sorted({name for upload in uploads for name in upload}):
            senders = [index for index, upload in enumerate(uploads) if name in upload]
            like = uploads[senders[0]][name]
            if like.is_floating_point() and like.numel():
                rows = torch.stack([uploads[index][name].reshape(-1) for index in senders])
                for index, row in zip(senders, self._attacked(name, step, nodes[senders], rows), strict=True):
                    if is_attacker[index]:
                        uploads[index][name] = row.view(like.shape).clone()

    def _attacked(self, name: str, step: int, nodes: np.ndarray, rows: torch.Tensor) -> torch.Tensor:
        adversary = copy.copy(self._adversary)
        adversary.seed = int(random.keys(adversary.seed, f"upload {name}")) >> 33
        if adversary.acts_on == "rows":
            return self._adversary._compared(rows, adversary.leaving(nodes, rows, step))
        prefix = f"{name!r} "
        state = {key.removeprefix(prefix): each for key, each in self.state.items() if key.startswith(prefix)}
        adversary.rule = self._rule
        rows = adversary.replaced(nodes, rows, state, step)
        self.state |= {prefix + key: each for key, each in state.items()}
        return rows
