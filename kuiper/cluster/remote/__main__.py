"""Run one command of this folder, whatever the folder is called and wherever it lies."""

from __future__ import annotations

import importlib
import os
import sys
import types

UNKNOWN = 2


def main(words: list[str]) -> int:
    """Run the command that the first word names.

    Returns:
        Its exit code: 1 where a file or a folder could not be used, 2 for an unknown command.
    """
    commands = importlib.import_module("remote.protocol").COMMANDS
    if not words or words[0] not in commands:
        sys.stderr.write("commands: %s\n" % ", ".join(commands))
        return UNKNOWN
    module, _, function = commands[words[0]].partition(":")
    try:
        code: int = getattr(importlib.import_module("remote." + module), function)(words[1:])
        return code
    except OSError as error:
        sys.stderr.write("%s\n" % error)
        return 1


if __name__ == "__main__":
    if "remote" not in sys.modules:  # it is a folder; as text, the loader has made the package
        package = types.ModuleType("remote")
        package.__path__ = [os.path.dirname(os.path.abspath(__file__))]
        sys.modules["remote"] = package
    sys.exit(main(sys.argv[1:]))
