"""Run `list`, `status` and `stop` without Typer, whose import takes longer than they do.

Only plain command lines are parsed here. Help, mistakes and other spellings, such as `-qv`, are left to the Typer app,
which declares the same options; a test compares the two.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from kuiper.cli.list import list_jobs
from kuiper.cli.status import status
from kuiper.cli.stop import stop


def _count(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and len(text) < 10 and int(text) else None


def _seconds(text: str) -> float | None:
    from kuiper.spec.schema import seconds

    return seconds(text)


SUBCOMMANDS: dict[str, Callable[..., None]] = {"list": list_jobs, "status": status, "stop": stop}
_OUTPUT = {"--json": "as_json", "--quiet": "quiet", "-q": "quiet"}
FLAGS = {
    "list": {**_OUTPUT, "--all": "every", "-a": "every"},
    "status": {**_OUTPUT, "--watch": "watch", "-w": "watch", "--checkpoints": "checkpoints"},
    "stop": _OUTPUT,
}
"""The parameter that each flag sets, by subcommand."""
OPTIONS: dict[tuple[str, str], tuple[str, Callable[[str], Any]]] = {
    ("list", "--limit"): ("limit", _count),
    ("list", "-n"): ("limit", _count),
    ("stop", "--grace"): ("grace", _seconds),
    ("stop", "--give-up"): ("give_up", lambda text: text or None),
}
"""The parameter of each option with a value, and a parser that returns None for an invalid one."""


def parse(arguments: Sequence[str]) -> partial[None] | None:
    """Return the call that a command line asks for, or None if the Typer app has to parse it."""
    words = iter(arguments)
    name = next(words, "")
    if name not in SUBCOMMANDS:
        return None
    jobs: list[str] = []
    values: dict[str, Any] = {}
    for word in words:
        if word in FLAGS[name]:
            values[FLAGS[name][word]] = True
        elif (name, word) in OPTIONS:
            parameter, parser = OPTIONS[name, word]
            values[parameter] = parser(next(words, ""))
        elif word.startswith("-"):
            return None
        else:
            jobs.append(word)
    if None in values.values() or (name == "list" and jobs) or (name == "stop" and not jobs):
        return None
    return partial(SUBCOMMANDS[name], *[jobs] * bool(jobs), **values)
