"""Entry point of the agent. Its folder may have any name and be anywhere."""

from __future__ import annotations

import importlib
import os
import sys
import types
from contextlib import suppress

UNKNOWN = 2


def main(words: list[str]) -> int:
    """Run the command that the first word names, and return its exit code."""
    protocol = _import("protocol")
    if not words or words[0] not in protocol.COMMANDS:
        sys.stderr.write("commands: %s\n" % ", ".join(protocol.COMMANDS))
        return UNKNOWN
    module, _, function = protocol.COMMANDS[words[0]].partition(":")
    try:
        code: int = getattr(_import(module), function)(words[1:])
        return code
    except OSError as error:
        sys.stderr.write("%s\n" % error)
        return int(error.code if isinstance(error, protocol.StartError) else protocol.FAILED)


def _import(name: str) -> types.ModuleType:
    """Import a module of the agent, even if Python has cached a part of its bytecode while the disk was full."""
    try:
        return importlib.import_module("remote." + name)
    except EOFError:
        import shutil

        shutil.rmtree(os.path.join(sys.modules["remote"].__path__[0], "__pycache__"), ignore_errors=True)
        return importlib.import_module("remote." + name)


def install_command(words: list[str]) -> int:
    """Run `install FOLDER`: write the agent there, after it came as text (see kuiper/cluster/hosts/agent.py)."""
    from .files import write_bytes  # this file is also run as a script, outside of any package
    from .protocol import OTHER_FOLDERS

    sources: dict[str, str] = sys.modules["remote"].sources
    os.makedirs(words[0], exist_ok=True)
    for name in sorted(sources, key=lambda name: (name == "__main__.py", name)):  # the last file marks it complete
        write_bytes(os.path.join(words[0], name), sources[name].encode())
    base, links = os.path.dirname(os.path.dirname(words[0])), os.path.expanduser(OTHER_FOLDERS)
    if base != os.path.realpath(os.path.expanduser("~/kuiper")):
        with suppress(OSError):  # It exists, or the home folder is read-only.
            os.makedirs(links, exist_ok=True)
            os.symlink(base, os.path.join(links, base.replace(os.sep, "%")))
    return 0


if __name__ == "__main__":
    if "remote" not in sys.modules:  # the loader of hosts/agent.py creates it, if the agent came as text
        package = types.ModuleType("remote")
        package.__path__ = [os.path.dirname(os.path.abspath(__file__))]
        sys.modules["remote"] = package
    sys.exit(main(sys.argv[1:]))
