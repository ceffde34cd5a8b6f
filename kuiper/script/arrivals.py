"""Fail a job if its script's parser shows that a value of `script.flags` has not arrived."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kuiper.errors import JobFailed
from kuiper.results.script_options import option_of
from kuiper.work.startup.kuiper_parsers import FALSE, FLAGS, READ, SPELLED_FALSE, TRUE


class Arrivals:
    """The appended flags of one attempt. What the command spells out is not judged, since it runs so by hand."""

    def __init__(self, folder: Path, script: Mapping[str, Any]) -> None:
        self._log = folder / ".flags"
        self._log.unlink(missing_ok=True)
        self._flags = {
            name: value
            for name, value in script["flags"].items()
            if value is not None and f"${{script.flags.{name}}}" not in script["command"]
        }
        self._has_scored = False

    @property
    def variables(self) -> dict[str, str]:
        """The environment that makes each Python of the script log its parsers."""
        lines = [f"{option_of(name)}\t{_kind(value)}" for name, value in self._flags.items()]
        return {FLAGS: "\n".join([str(self._log), *lines])} if lines else {}

    def early_failure(self, has_scored: bool) -> JobFailed | None:
        """Return `failure` at the script's first score, so that it does not train to the end."""
        is_first, self._has_scored = has_scored and not self._has_scored, has_scored
        return self.failure() if is_first else None

    def failure(self) -> JobFailed | None:
        """Return the error for a flag that has not arrived. The last parser that has read it decides."""
        lines = self._log.read_text(errors="replace").split("\n")[:-1] if self._log.exists() else []
        events = sorted((line.split("\t", 2) for line in lines), key=lambda event: event[1] == READ)
        faults = {option: fault for option, _, fault in events}
        for name, value in self._flags.items():
            if fault := faults.get(option_of(name)):
                shown, option = value, f"{option_of(name)} ${{script.flags.{name}}}"
                remedy = f"correct the flag; to pass it unchecked, add `{option}` to script.command"
                if isinstance(value, bool):
                    shown = _kind(value)
                    remedy = (
                        "write the script's own word in quotes; or write null, and put its switch in script.command"
                    )
                return JobFailed(f"script.flags.{name} is {shown}, but the script's parser {fault}", remedy)
        return None


def _kind(value: Any) -> str:
    if isinstance(value, bool):
        return TRUE if value else FALSE
    if str(value).lower() in ("false", "0"):
        return SPELLED_FALSE
    return str(len(value) if isinstance(value, list) else 1)
