"""The end of a subcommand: an error becomes a message, a remedy and an exit code."""

import os
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from io import TextIOWrapper
from typing import NoReturn

from kuiper.display.notices import INTERRUPTED
from kuiper.display.output import error_json, note, print_json
from kuiper.errors import KuiperError
from kuiper.files.messages import warnings_to

EPIPE = 1
"""The exit code that Typer ends with when the reader of standard output has gone; no other end of ours has it."""


def run_and_exit(subcommand: Callable[[], int | None]) -> NoReturn:
    """Run a subcommand, and exit with the code that it returns or that its error has."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):  # names of files need not be text, nor a terminal's encoding UTF-8
            stream.reconfigure(errors="backslashreplace")
    code: int | str | None
    try:
        with warnings_to(note):
            code = subcommand()
    except KuiperError as error:
        code = _show_error(error)
    except KeyboardInterrupt:
        code = INTERRUPTED
    except MemoryError as error:
        code = _show_error(KuiperError(f"out of memory: {error}".strip(": "), "use smaller sizes, or more memory"))
    except SystemExit as end:
        code = 0 if end.code == EPIPE else end.code
    except BrokenPipeError:
        code = 0
    except OSError as error:
        code = _show_error(KuiperError(f"{error.filename or 'this machine'}: {error.strerror or error}"))
    sys.exit(_flushed(code))


def _flushed(code: int | str | None) -> int | str | None:
    """`code`, or 0 where the reader of standard output has gone: `kuiper logs JOB | head`."""
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError as error:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # what Python flushes at its end
        if isinstance(error, BrokenPipeError):
            return 0
        return _show_error(KuiperError(f"cannot write to standard output: {error.strerror}"))
    return code


def _show_error(error: KuiperError) -> int:
    """Print it; its exit code."""
    if {"-v", "--verbose"} & set(sys.argv):
        traceback.print_exc()
    note(f"error: {error}")
    if "--json" in sys.argv:
        with suppress(OSError):  # standard output may be what failed
            print_json(error_json(error))
    return error.exit_code
