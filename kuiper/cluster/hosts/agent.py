"""Send the agent (remote/) to a host: installed in a folder there, or carried as one word of a command.

A command carries the agent if it must leave nothing on the host, or runs before kuiper's folder there is known. The
word is compressed and in base64, which no shell changes.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
import zlib
from collections.abc import Sequence
from functools import cache
from pathlib import Path, PurePosixPath

from kuiper.cluster.remote.protocol import COMMANDS
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL

FOLDER = Path(__file__).parents[1] / "remote"
PROVISIONING = ("builds", "copies")
"""Modules that are never installed. Only their own commands carry them, which keeps the others short."""

LOADER = """
import sys
sys.path[:] = [path for path in sys.path if path]  # never import from the working directory
import base64, json, types, zlib
from importlib import util
class Sources:
    def find_spec(self, name, path=None, target=None):
        package, _, module = name.partition(".")
        if package == "remote" and module + ".py" in sources:
            return util.spec_from_loader(name, self)
    def create_module(self, spec):
        return None
    def exec_module(self, module):
        file = module.__name__[len("remote."):] + ".py"
        module.__file__ = "remote/" + file
        exec(compile(sources[file], module.__file__, "exec"), module.__dict__)
sources = json.loads(zlib.decompress(base64.b64decode(sys.argv.pop(1))))
package = sys.modules["remote"] = types.ModuleType("remote")
package.__path__, package.sources = [], sources
sys.meta_path.insert(0, Sources())
from remote.__main__ import main
sys.exit(main(sys.argv[1:]))
"""


@cache
def sources() -> dict[str, str]:
    """Return the files of the installed agent by name."""
    return {path.name: path.read_text() for path in sorted(FOLDER.glob("*.py")) if path.stem not in PROVISIONING}


def _sources_of(module: str) -> dict[str, str]:
    """Return the files of one module, of those that it imports, and of the entry point."""
    found: dict[str, str] = {}
    waiting = ["__main__", "protocol", module]
    while waiting:
        if (name := f"{waiting.pop()}.py") not in found:
            found[name] = (FOLDER / name).read_text()
            for one, several in re.findall(r"^ *from \.(\w*) import (.*)", found[name], re.MULTILINE):
                waiting += [one] if one else re.findall(r"\w+", several.partition("#")[0])
    return found


@cache
def digest() -> str:
    """Return the name of this version of the folder on hosts."""
    return hashlib.sha256(json.dumps(sources(), sort_keys=True).encode()).hexdigest()[:20]


@cache
def _packed(module: str) -> str:
    files = _sources_of(module) if module else sources()
    return base64.b64encode(zlib.compress(json.dumps(files).encode(), 9)).decode()


def carried(command: Sequence[str]) -> list[str]:
    """Return the arguments of `python` that run a command of the agent without installing it."""
    module = COMMANDS[command[0]].partition(":")[0] if command else ""
    return ["-c", LOADER, _packed(module if module in PROVISIONING else ""), *command]


def agent_folder(address: Address) -> str:
    """Return the folder of this version's agent on a host. It also controls the runs of older versions."""
    if address.host == LOCAL:
        return str(FOLDER)
    return str(PurePosixPath(address.base, "agents", digest()))
