"""The spec's schedule on the optimizer of a `local_update`."""

from typing import Any

import torch


class LearningRates:
    """Applies the schedule during one call without undoing the user's changes of its learning rates.

    Attributes:
        factors: by which the user's function has changed the learning rate of each parameter group.
        groups: the number of the spec's groups. The function may add others.
        are_replaced: True if the call continues with rates that the function has set earlier.
    """

    def __init__(self, optimizer: torch.optim.Optimizer) -> None:
        self._optimizer, self.scale = optimizer, 1.0
        self._initial = [group["lr"] for group in optimizer.param_groups]
        self.factors = [1.0] * len(self._initial)
        self.groups, self.are_replaced = len(self._initial), False

    @property
    def are_changed(self) -> bool:
        return any(abs(factor - 1) > 1e-6 for factor in self.factors[: self.groups])

    def set(self, scale: float) -> None:
        self.scale = scale
        for group, initial, factor in zip(self._optimizer.param_groups, self._initial, self.factors, strict=False):
            group["lr"] = initial * scale * factor

    def continue_from(self, old_scale: float, groups: list[dict[str, Any]]) -> None:
        """Bring the groups of an earlier call to the current scale, unless the function has changed their rates."""
        self._include_added_groups()
        for index, (group, initial) in enumerate(zip(groups, self._initial, strict=False)):
            if group["lr"] == initial * old_scale:
                group["lr"] = initial * self.scale
            elif index < self.groups:
                self.are_replaced = True

    def _include_added_groups(self) -> None:
        for group in self._optimizer.param_groups[len(self._initial) :]:
            default = self._optimizer.defaults.get("lr", 1.0)
            self._initial.append(default)
            self.factors.append(1.0)
            if group["lr"] is default:  # It was added without a rate of its own.
                group["lr"] = default * self.scale

    def rebase(self, old_scale: float, new_scale: float) -> None:
        """Rescale the `initial_lr` that a scheduler has copied from `lr`. The next call's scheduler starts from it."""
        for group, initial in zip(self._optimizer.param_groups, self._initial, strict=False):
            if group.get("initial_lr") == initial * old_scale:
                group["initial_lr"] = initial * new_scale

    def read_factors(self) -> None:
        """Update `factors` with the changes since the last `set`."""
        self._include_added_groups()
        for index, (group, initial) in enumerate(zip(self._optimizer.param_groups, self._initial, strict=False)):
            if (scheduled := initial * self.scale) and group["lr"] != scheduled * self.factors[index]:
                self.factors[index] = float(group["lr"] / scheduled)
