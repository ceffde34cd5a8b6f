"""The error of a script that has ended without success."""

import signal
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper.agent import files
from kuiper.errors import Cause, JobFailed
from kuiper.results.notes import first_few
from kuiper.script.curve import Curve, shortened

SHOWN_LINES = 6
_LAST_FAILURE = "last_failure.json"


class ScriptFailed(JobFailed):
    """A script has ended with an exit code other than 0, by a signal, or after a crash.

    Attributes:
        code: the exit code, as a shell would report it.
        output: its last lines.
        is_final: True if another attempt would fail in the same way.
        is_crash: True if only a crash has failed the job, which `script.rounds` may excuse later.
    """

    code = 1
    output: Sequence[str] = ()
    is_final = is_crash = False


def last_lines(output: bytes, count: int) -> list[str]:
    """Return the last lines of some output that are not blank, in a form that is safe to show."""
    lines = output.replace(b"\r", b"\n").decode(errors="replace").split("\n")
    return list(filter(None, map(shortened, [line for line in lines if line.strip(" ^~")][-4 * count :])))[-count:]


def script_failure(
    code: int, tail: bytes, step: int, folder: Path, config: Mapping[str, Any], left_out: Sequence[str]
) -> ScriptFailed:
    """Describe how a script has ended. Under `recover`, the same failure in the same round twice is final.

    Args:
        code, tail: its exit code or minus its signal, and the end of its output.
        step: its round.
        left_out: files of the project that this host did not get.
    """
    lines = last_lines(tail, SHOWN_LINES)
    message = f"killed by {_signal_name(-code)}" if code < 0 else lines[-1] if lines else "it has printed nothing"
    remedy = f"private files such as {first_few(list(left_out))} reach a host only if `data` lists them"
    error = ScriptFailed(message, remedy if left_out else "")
    error.code, error.output = 128 - code if code < 0 else code, lines
    if code < 0:
        return error.because(Cause.KILLED)
    if config["job"].get("recover"):
        failure = {"code": code, "step": step}
        error.is_final = files.read(str(folder), _LAST_FAILURE) == failure
        files.write(str(folder / _LAST_FAILURE), {} if error.is_final else failure)
    return error.because(Cause.REPEATED if error.is_final else Cause.ERROR)


def crash_failure(error: ScriptFailed, curve: Curve, is_alone: bool) -> ScriptFailed:
    """Make an error describe a script that has exited with 0 after a crash. Other ranks have ended for good by then."""
    error.message = f"{shortened(curve.crash)} (after the last score, although the exit code is 0)"
    if last := max(curve.rounds_with(curve.score.name) if curve.names else (), default=0):
        error.message += f"; if round {last} is the last one, add `script.rounds: {last}`"
    error.is_crash, error.is_final = True, error.is_final or not is_alone
    return error


def _signal_name(number: int) -> str:
    name = next((each.name for each in signal.Signals if each == number), f"signal {number}")
    return f"{name}, which the kernel sends when memory runs out" if number == signal.SIGKILL else name
