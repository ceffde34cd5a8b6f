"""The devices of processes, and their warnings about falling back to the CPU."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kuiper.cluster.runs.states import JobStatus


def device_lines(status: JobStatus) -> list[str]:
    """Return a line per device, with the processes that use it."""
    names = _grouped((process.device, process.name) for process in status.processes)
    return [f"device of {who}: {device}" for device, who in names.items()]


def device_warnings(statuses: Iterable[JobStatus]) -> list[str]:
    """Return each different warning of these jobs, with the hosts that gave it."""
    hosts = _grouped((process.device_warning, process.host) for status in statuses for process in status.processes)
    return [f"warning on {where}: {warning}" for warning, where in hosts.items()]


def _grouped(pairs: Iterable[tuple[str | None, str]]) -> dict[str, str]:
    """Join the different names of each text that is not empty."""
    unique = dict.fromkeys(pairs)
    return {text: ", ".join(name for other, name in unique if other == text) for text, _ in unique if text}
