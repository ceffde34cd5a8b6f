"""Send the agent (kuiper/agent/) to a host: installed in a folder there, or carried as one word of a command.

A command carries the agent if it must leave nothing on the host, or runs before kuiper's folder there is known. The
word is compressed and in base64, which no shell changes. Linux limits its length, so docstrings and comments are left
out, and a command carries only the modules that it imports.
"""

import base64
import hashlib
import json
import re
import zlib
from collections.abc import Sequence
from functools import cache
from pathlib import Path, PurePosixPath

from kuiper.agent.protocol import COMMANDS
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL

FOLDER = Path(__file__).parents[2] / "agent"
PROVISIONING = ("builds", "copies")
"""Modules that are never installed. Only their own commands carry them."""
_STRING_OR_COMMENT = re.compile(
    r'''^( *)""".*?"""|""".*?"""|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'| *#[^\n]*''', re.M | re.S
)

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
def _code(name: str) -> str:
    """Return a file of the agent without docstrings and comments. Line numbers are kept, for tracebacks."""

    def shortened(found: re.Match[str]) -> str:
        if found[1] is not None:  # a docstring may be the only statement of its block
            return (found[1] and found[1] + "0") + "\n" * found[0].count("\n")
        return "" if found[0].lstrip().startswith("#") else found[0]

    return _STRING_OR_COMMENT.sub(shortened, (FOLDER / name).read_text())


@cache
def sources() -> dict[str, str]:
    """Return the files of the installed agent by name."""
    return {path.name: _code(path.name) for path in sorted(FOLDER.glob("*.py")) if path.stem not in PROVISIONING}


def read_all() -> None:
    """Read every file of the agent now, so that later changes on disk do not affect this process."""
    sources()
    _sources_of(PROVISIONING)


def _sources_of(modules: Sequence[str]) -> dict[str, str]:
    """Return the files of some modules, of those that they import, and of the entry point."""
    found: dict[str, str] = {}
    waiting = ["__main__", "protocol", *modules]
    while waiting:
        if (name := f"{waiting.pop()}.py") not in found:
            found[name] = _code(name)
            for one, several in re.findall(r"^ *from \.(\w*) import (.*)", found[name], re.MULTILINE):
                waiting += [one] if one else re.findall(r"\w+", several)
    return found


@cache
def digest() -> str:
    """Return the name of this version of the folder on hosts."""
    return hashlib.sha256(json.dumps(sources(), sort_keys=True).encode()).hexdigest()[:20]


@cache
def _packed(*commands: str) -> str:
    files = sources() if "install" in commands else _sources_of([COMMANDS[name].partition(":")[0] for name in commands])
    return base64.b64encode(zlib.compress(json.dumps(files).encode(), 9)).decode()


def carried(command: Sequence[str]) -> list[str]:
    """Return the arguments of `python` that run a command of the agent without installing it.

    Without a command, the caller appends `survey` or `trial`.
    """
    return ["-c", LOADER, _packed(*command[:1] or ("survey", "trial")), *command]


def agent_folder(address: Address) -> str:
    """Return the folder of this version's agent on a host. It also controls the runs of older versions."""
    if address.host == LOCAL:
        return str(FOLDER)
    return str(PurePosixPath(address.base, "agents", digest()))
