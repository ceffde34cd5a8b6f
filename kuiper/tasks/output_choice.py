"""Find the predictions in the output of a model that returns several items, such as `(features, logits)`."""

import logging
from collections.abc import Collection, Mapping
from typing import Any

from torch import Tensor

from kuiper.errors import SpecError
from kuiper.tasks.calling import predictions

log = logging.getLogger("kuiper.inferred")


class OutputChoice:
    """Returns the item that the spec names, or else the one with the width that the task expects.

    Each call decides from the shapes, because many models return other items in eval mode than in training.

    Args:
        given: the spec's `predictions`, an index or a name.

    Attributes:
        is_used: True once an output has had items to choose from.
    """

    def __init__(self, given: int | str | None) -> None:
        self._given, self.is_used = given, False
        self._dims = 0
        self._widths: Collection[int] = ()
        self._logged: set[str] = set()

    def expect(self, dims: int, widths: Collection[int]) -> None:
        """Set the number of dimensions of a batch of predictions, and the sizes that the last one may have."""
        self._dims, self._widths = dims, widths

    def __call__(self, outputs: Any) -> Tensor:
        if isinstance(outputs, Tensor):
            return outputs
        self.is_used = True
        if self._given is not None:
            return _named(outputs, self._given)
        default = _tensor_in(outputs)
        if not self._widths or self._fits(default):
            return predictions(outputs)
        items = _items(outputs)
        fitting = [key for key, item in items.items() if self._fits(_tensor_in(item))]
        fitting = list({id(items[key]): key for key in fitting}.values())  # One tensor may have several names.
        width = " or ".join(map(str, self._widths))
        if len(fitting) == 1:
            text = f"the predictions are item {fitting[0]!r} of the model's output, the only one of width {width}"
            self._log_once(logging.INFO, f"{text}; `predictions` names another")
            return predictions(items[fitting[0]])
        if default is not None and len(items) > 1:
            taken = next((key for key, item in items.items() if _tensor_in(item) is default), "logits")
            text = f"predictions: item {taken!r} of the model's output is used"
            if fitting:
                text += f", although items {' and '.join(map(repr, fitting))} have width {width} and it does not"
                self._log_once(logging.WARNING, f"{text}; name the right one, as in `predictions: {fitting[0]}`")
            else:
                self._log_once(logging.INFO, f"{text}, as no item has width {width}; `predictions` names another")
        return predictions(outputs)

    def _fits(self, item: Tensor | None) -> bool:
        if item is None or not item.is_floating_point():
            return False
        shape = (*item.shape, 1) if item.dim() == 1 else item.shape
        return len(shape) == self._dims and shape[-1] in self._widths

    def _log_once(self, level: int, text: str) -> None:
        is_muted = not logging.getLogger("kuiper").isEnabledFor(logging.WARNING)  # during the self-check
        if text not in self._logged and not is_muted:
            self._logged.add(text)
            log.log(level, text)


def _items(outputs: Any) -> dict[Any, Any]:
    """Return the items of a tuple by index, and those of a dict or an object by name."""
    if isinstance(outputs, tuple | list):
        return dict(enumerate(outputs))
    return dict(outputs if isinstance(outputs, Mapping) else getattr(outputs, "__dict__", {}))


def _tensor_in(item: Any) -> Tensor | None:
    try:
        return predictions(item)
    except SpecError:
        return None


def _named(outputs: Any, given: int | str) -> Tensor:
    items = _items(outputs)
    if isinstance(given, str):
        item = items.get(given, getattr(outputs, given, None))
    else:
        item = items.get(given, list(items.values())[given] if -len(items) <= given < len(items) else None)
    if (found := _tensor_in(item)) is None:
        known = ", ".join(repr(key) for key, each in items.items() if _tensor_in(each) is not None) or "none"
        message = f"is {given!r}, and the model's output has no such tensor"
        raise SpecError(message, f"name one of its items: {known}", key="predictions")
    return found
