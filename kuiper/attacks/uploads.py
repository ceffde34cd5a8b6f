"""Attacks on updates, applied to the values that clients upload beside their updates."""

import copy
import logging
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch

from kuiper import random
from kuiper.aggregation import Rule
from kuiper.attacks.adversary import Adversary
from kuiper.boundary.state import leaves_by_path

log = logging.getLogger(__name__)

Path = tuple[Any, ...]


class Misses(NamedTuple):
    """The parts of the attackers' uploads that one round's attack has left as they were.

    Attributes:
        leaves: floating-point values for which an omniscient attack found no honest ones.
        uploads: those without any altered value, in a round with an honest client or with an attack that needs none.
    """

    leaves: int = 0
    uploads: int = 0


class UploadAttack:
    """Attacks the floating-point leaves of the uploads. Each path and shape has its own state and random draws.

    Args:
        rule: the aggregator that an attack may search against.
        among_peers: True if each receiver is a peer, at which an attack keeps no state.

    Attributes:
        forges: True if the job's attack acts on uploads.
    """

    def __init__(self, adversary: Adversary, rule: Rule | None, among_peers: bool = False) -> None:
        self._adversary, self._rule = adversary, rule
        self.forges = adversary.acts_on in ("rows", "gather") or (among_peers and adversary.acts_on == "neighbours")
        self.state, self._has_reported = {}, False

    @property
    def state(self) -> dict[str, Any]:
        """That of the attack, for all paths."""
        return self._restored | {
            prefix + name: each for prefix, own in self._states.items() for name, each in own.items()
        }

    @state.setter
    def state(self, stored: dict[str, Any]) -> None:
        self._restored, self._states = dict(stored), dict[str, dict[str, Any]]()

    def report_spared(self, nodes: np.ndarray, uploads: Sequence[dict[Any, Any]], scales_weights: bool = False) -> None:
        """Warn once of the attackers' uploaded tensors that the attack does not reach."""
        if self._has_reported or not (self.forges or scales_weights):
            return
        spared = {
            "/".join(map(str, path)): None
            for index in np.flatnonzero(np.isin(nodes, self._adversary.byzantine)).tolist()
            for path, leaf in leaves_by_path(uploads[index])
            if isinstance(leaf, torch.Tensor | np.ndarray) and 0 not in leaf.shape
            if scales_weights or floating(leaf) is None
        }
        if spared:
            self._has_reported = True
            reason = "attack.boost scales only the weights" if scales_weights else "they are not floating-point"
            log.warning("attack: it does not alter the uploads %.200s, because %s", str(list(spared))[1:-1], reason)

    def apply(
        self, step: int, nodes: np.ndarray, uploads: Sequence[dict[Any, Any]], receiver: int | None = None
    ) -> Misses:
        """Replace the values of attackers among the uploads of some nodes (m,), of which a peer's own comes first."""
        is_attacker = np.isin(nodes, self._adversary.byzantine)
        if not self.forges or not is_attacker.any():
            return Misses()
        alike: dict[tuple[Path, torch.Size], dict[int, torch.Tensor]] = defaultdict(dict)
        for index, upload in enumerate(uploads):
            for path, leaf in leaves_by_path(upload):
                if (values := floating(leaf)) is not None:
                    alike[path, values.shape][index] = values
        is_omniscient, missed, altered = self._adversary.acts_on != "rows", 0, set[int]()
        for (path, shape), by_sender in alike.items():
            senders = list(by_sender)
            if is_omniscient and is_attacker[senders].all():
                missed += len(senders)
            elif is_attacker[senders].any():
                device = by_sender[senders[0]].device
                rows = torch.stack([each.reshape(-1).to(device) for each in by_sender.values()])
                for index, row in zip(
                    senders, self._attacked(path, shape, step, nodes[senders], rows, receiver), strict=True
                ):
                    if is_attacker[index]:
                        _with_leaf(uploads[index], path, row.view(shape))
                        altered.add(index)
        return (
            Misses() if is_omniscient and is_attacker.all() else Misses(missed, int(is_attacker.sum()) - len(altered))
        )

    def _attacked(
        self, path: Path, shape: torch.Size, step: int, nodes: np.ndarray, rows: torch.Tensor, receiver: int | None
    ) -> torch.Tensor:
        adversary, name = copy.copy(self._adversary), path[0] if len(path) == 1 else path
        adversary.seed = int(random.keys(adversary.seed, f"upload {name}")) >> 33
        if adversary.acts_on == "rows":
            return self._adversary._compared(rows, adversary.leaving(nodes, rows, step))
        if receiver is not None:
            return adversary.replaced(nodes, rows, {}, None, step, receiver=receiver)
        prefix = f"{list(shape)} {name!r} "
        if prefix not in self._states:
            self._states[prefix] = self._take(prefix) or self._take(f"{name!r} ")  # 0.5.0 had one shape per name.
        adversary.rule = self._rule
        return adversary.replaced(nodes, rows, self._states[prefix], step)

    def _take(self, prefix: str) -> dict[str, Any]:
        names = [name for name in self._restored if name.startswith(prefix)]
        return {name.removeprefix(prefix): self._restored.pop(name) for name in names}


def is_finite(upload: Mapping[Any, Any]) -> bool:
    """Return True if an upload has no NaN and no infinity."""
    return all(each is None or each.isfinite().all() for each in (floating(leaf) for _, leaf in leaves_by_path(upload)))


def floating(leaf: Any) -> torch.Tensor | None:
    """Return a floating-point tensor, array or number as a tensor; None for any other leaf, and for an empty one."""
    if isinstance(leaf, float | np.floating | np.ndarray):
        leaf = torch.from_numpy(np.asarray(leaf))
    return leaf if isinstance(leaf, torch.Tensor) and leaf.is_floating_point() and leaf.numel() else None


def _with_leaf(tree: Any, path: Path, values: torch.Tensor) -> Any:
    """Give the leaf at a path other values of its own type, and return the tree. Only tuples are made anew."""
    if not path:
        if isinstance(tree, torch.Tensor):
            return values.to(tree, copy=True)
        return values.cpu().numpy().astype(tree.dtype) if isinstance(tree, np.ndarray) else type(tree)(values.item())
    changed: Any = tree if isinstance(tree, Mapping | list) else list(tree)
    changed[path[0]] = _with_leaf(tree[path[0]], path[1:], values)
    return tree if changed is tree else tuple(changed)
