"""Progress of submit and resume: a line per host, updated in place on a terminal."""

import contextlib
import threading
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

from kuiper.cluster.progress import Progress, silent
from kuiper.display.output import LINE_INTERVAL, console, note
from kuiper.results.notes import Note

if TYPE_CHECKING:
    from rich.console import Console, ConsoleOptions, RenderResult

KEPT_FREE = 3
"""Lines of a terminal that the hosts leave for others."""


@contextlib.contextmanager
def progress(hidden: bool, brief: bool = False) -> Iterator[Progress]:
    """Give a function that shows progress: on a terminal in place, elsewhere line by line, hidden not at all.

    `brief` is for a run that is followed: the start-up steps of hosts do not stay in the output. A pipe gets the
    latest of them every `LINE_INTERVAL`.
    """
    if hidden:
        yield silent
        return
    display = console(stderr=True)
    if not display.is_terminal:
        with _occasional(Lines()) if brief else contextlib.nullcontext(Lines()) as lines:
            yield lines
        return
    from rich.live import Live

    hosts = Hosts(display)
    with Live(hosts, console=display, refresh_per_second=8, transient=brief):
        yield hosts


@contextlib.contextmanager
def _occasional(show: Progress) -> Iterator[Progress]:
    """Hold back the steps of hosts, and show the latest one now and then, even if it is still the same."""
    latest: list[str] = []
    ended = threading.Event()

    def hold(line: str | Note, host: str = "") -> None:
        if host:
            latest[:] = str(line), host
        else:
            show(line)

    def repeat() -> None:
        while not ended.wait(LINE_INTERVAL):
            if latest:
                show(*latest)

    threading.Thread(target=repeat, daemon=True).start()
    try:
        yield hold
    finally:
        ended.set()


class Lines:
    """A line for everything that is said; for files and pipes."""

    def __init__(self) -> None:
        self._start = time.monotonic()

    def __call__(self, line: str | Note, host: str = "") -> None:
        note(f"{time.monotonic() - self._start:6.1f} s  {host}{': ' if host else ''}{line}")


class Hosts:
    """A line per host with its latest step and time; lines about no host stand above them.

    Where they do not fit on the terminal, the hosts with the latest steps are shown.
    """

    def __init__(self, display: Console) -> None:
        self._start = time.monotonic()
        self._display = display
        self._steps: dict[str, tuple[float, str]] = {}

    def __call__(self, line: str | Note, host: str = "") -> None:
        from kuiper.display.fitted_table import Wrapped

        elapsed = time.monotonic() - self._start
        if host:
            self._steps[host] = elapsed, str(line)
        else:
            self._display.print(Wrapped(f"{elapsed:6.1f} s  {line}"))

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        from rich.text import Text

        steps, room = dict(self._steps), console.height - KEPT_FREE
        latest = set(sorted(steps, key=lambda host: steps[host])[-room:])
        width = max(map(len, steps), default=0)
        for host, (when, line) in steps.items():
            if host in latest:
                yield Text(f"{when:6.1f} s  {host:<{width}}  {line}", no_wrap=True, overflow="ellipsis")
        if len(latest) < len(steps):
            yield Text(f"{len(steps)} hosts, of which {len(latest)} are shown")
