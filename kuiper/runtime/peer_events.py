"""The record of processes that are lost or return."""

import threading
from typing import Any

from kuiper.record import Recorder


class PeerEvents:
    """Writes the events of the mesh's threads to the log and the metrics.

    Args:
        held: keep events out of the metrics until `release`, because those will be cut back to a checkpoint.

    Attributes:
        of_a_return: added to `joined` events. They decide if a restart has changed the result.
    """

    def __init__(self, recorder: Recorder, unit: str, held: bool) -> None:
        self.of_a_return: dict[str, bool] = {}
        self._recorder, self._unit = recorder, unit
        self._held: list[tuple[str, dict[str, Any]]] | None = [] if held else None
        self._lock = threading.Lock()

    def add(self, event: str, **values: Any) -> None:
        named = ((self._unit if name == "step" else name, value) for name, value in values.items())
        details = ", ".join(f"{name} {value}" for name, value in named)
        self._recorder.log.warning("%s: %s", event, details, extra={"peer_event": True})
        if event == "joined":
            values = values | self.of_a_return
        with self._lock:
            if self._held is None:
                self._recorder.metrics.event(event, **values)
            else:
                self._held.append((event, values))

    def release(self) -> None:
        """Write the events that were held, and later ones at once."""
        with self._lock:
            for event, values in self._held or ():
                self._recorder.metrics.event(event, **values)
            self._held = None
