"""The command as the user called it, for messages that name one."""

import re
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

_COMMAND = re.compile(r"`kuiper (?=[a-z-])")
"""How messages name a command, wherever they come from: `kuiper stop JOB`, in backquotes."""


def program() -> str:
    """The words that run us: "kuiper", ".venv/bin/python manager.py", "python -m kuiper.cli"."""
    script = sys.argv[0]
    name = Path(script).name
    if name == "kuiper":
        found = shutil.which(name)
        return name if found and Path(found).resolve() == Path(script).resolve() else shlex.quote(script)
    typed = sys.orig_argv[: len(sys.orig_argv) - len(sys.argv) + 1]
    if (name == "manager.py" and len(typed) > 1) or typed[-2:] == ["-m", "kuiper.cli"]:
        return shlex.join(typed)
    return "kuiper"


def as_called(text: str) -> str:
    """`text` with its `kuiper VERB` in the words of the user."""
    return _COMMAND.sub(lambda _: f"`{program()} ", text)


def all_as_called(value: Any) -> Any:
    """A JSON value with every text in it `as_called`."""
    match value:
        case str():
            return as_called(value)
        case Mapping():
            return {key: all_as_called(each) for key, each in value.items()}
        case list() | tuple():
            return [all_as_called(each) for each in value]
    return value
