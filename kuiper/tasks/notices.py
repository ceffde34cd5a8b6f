"""Messages about a model that every step would repeat."""

import logging
from weakref import WeakKeyDictionary

from torch import nn

_LOGGED: WeakKeyDictionary[nn.Module, set[str]] = WeakKeyDictionary()


def announce_once(model: nn.Module, text: str) -> None:
    """Tell the user what kuiper has inferred about a model."""
    _log_once(model, logging.getLogger("kuiper.inferred"), logging.INFO, text)


def warn_once(model: nn.Module, text: str) -> None:
    """Warn about a model."""
    _log_once(model, logging.getLogger(__name__), logging.WARNING, text)


def _log_once(model: nn.Module, logger: logging.Logger, level: int, text: str) -> None:
    logged = _LOGGED.setdefault(model, set())
    if text not in logged and logger.isEnabledFor(level):  # The self-check turns messages off.
        logged.add(text)
        logger.log(level, text)
