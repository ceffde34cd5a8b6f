"""The table of cases. A reference yields the honest models after each step, and uses no kuiper algorithm."""

from collections.abc import Callable
from typing import Any

import numpy as np

from tests.reference.simulation import STEPS, N

CASES: list[tuple[Callable, dict[str, Any], dict[str, Any]]] = []
EVERY_STEP = range(1, STEPS + 1)
LIAR = 2
HONEST = np.arange(N) != LIAR
ATTACKED = {"num_byzantine": 1, "byzantine": [LIAR], "attack": "sign_flip", "aggregator": "trimmed_mean"}


def case(conf: dict[str, Any], **parameters: Any) -> Callable:
    """Register a function as the reference of the algorithm of its name; both get `parameters`.

    A further reference of an algorithm is named `algorithm__variant`.
    """

    def register(reference: Callable) -> Callable:
        CASES.append((reference, conf, parameters))
        return reference

    return register


def flipped(messages: np.ndarray) -> np.ndarray:
    """Return the messages (N, d) as they are sent under `ATTACKED`."""
    return np.where(HONEST[:, None], messages, -messages)


def trimmed(messages: np.ndarray, f: int = 1) -> np.ndarray:
    return np.sort(messages, axis=0)[f : len(messages) - f].mean(0)


def top_k(messages: np.ndarray, k: int = 6) -> np.ndarray:
    """Keep the k largest magnitudes of each message; 6 of 15 is `TOP_K`."""
    return messages * (np.abs(messages) >= np.sort(np.abs(messages), axis=1)[:, [-k]])


TOP_K = {"compressor": {"top_k": {"ratio": 0.4}}}
