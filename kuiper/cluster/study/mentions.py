"""Find the paths, variables and modules that a source file spells out."""

import ast
import posixpath
import re
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import lru_cache
from pathlib import PurePosixPath
from typing import NamedTuple

from kuiper.config.modules import imported_names

_TEXTS = (".sh", ".yaml", ".yml", ".json", ".toml", ".ini", ".cfg")
_MAX_TEXT = 1 << 16
"""A longer text is data, such as a vocabulary."""
_PLACEHOLDER = re.compile(r"\$?\{[^}]*\}|%\d*[sd]|\$\w+")
_MAY_BE_PATH = re.compile(r"[^*]*\w[^*]*|.*([A-Za-z]{3}|\.[A-Za-z]).*")
"""Rules out "./", and a pattern such as that of f"{seconds}s", which would match unrelated files."""
_WORKING_DIRECTORY = re.compile(r"(os\.(listdir|scandir|walk)\(('\./?')?\)|Path\(('\./?')?\)\.iterdir\(\))")


class Mentions(NamedTuple):
    """The names in one source.

    Attributes:
        words: its strings, as paths or globs. They include the names of variables.
        modules: the paths, without suffix, of the modules that it imports and of the packages above them.
    """

    words: frozenset[str] = frozenset()
    modules: frozenset[str] = frozenset()


@lru_cache(maxsize=4096)
def mentions_in(name: str, content: bytes) -> Mentions:
    """Return the mentions of a module, a shell script or a configuration file. Comments do not count."""
    if name.endswith(".py"):
        with suppress(SyntaxError, ValueError):
            nodes = list(_nodes(ast.parse(content)))
            words = frozenset(path for node in nodes for path in _paths(node))
            names = (name for node in nodes for name in imported_names(node))
            return Mentions(words, frozenset("/".join(name[: end + 1]) for name in names for end in range(len(name))))
    elif len(content) <= _MAX_TEXT and (name.endswith(_TEXTS) or content.startswith(b"#!")):
        return mentions_in_text(re.sub(r"(?m)(^|\s)#.*", "", content.decode(errors="replace")))
    return Mentions()


def mentions_in_text(text: str) -> Mentions:
    """Return the mentions of a command or a text in any language."""
    variables = re.findall(r"(?:\$\{?|env:)(\w+)", text)
    paths = (path for word in re.findall(r"[\w./*-]+", _PLACEHOLDER.sub("*", text)) for path in _as_path(word))
    return Mentions(frozenset([*variables, *paths]))


def _nodes(tree: ast.AST) -> Iterator[ast.AST]:
    """Yield all nodes but the additions to `sys.path`. Of such a folder, only the imported modules matter."""
    waiting = [tree]
    while waiting:
        node = waiting.pop()
        if not (isinstance(node, ast.Call) and ast.unparse(node.func).startswith("sys.path.")):
            yield node
            waiting += ast.iter_child_nodes(node)


def _paths(node: ast.AST) -> list[str]:
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return _as_path(_PLACEHOLDER.sub("*", node.value))
    if isinstance(node, ast.JoinedStr):
        return _as_path("".join(str(part.value) if isinstance(part, ast.Constant) else "*" for part in node.values))
    is_short_call = isinstance(node, ast.Call) and len(node.args) < 2
    return ["*"] if is_short_call and _WORKING_DIRECTORY.fullmatch(ast.unparse(node)) else []


def _as_path(text: str) -> list[str]:
    """Return the globs that a text may stand for. An unknown first folder may be the project's."""
    return [text, text.removeprefix("*/")] if len(text) < 256 and _MAY_BE_PATH.fullmatch(text) else []


@lru_cache(maxsize=4096)
def named_files(words: frozenset[str], folder: str, files: frozenset[str]) -> dict[str, list[str]]:
    """Return the files that each word names or matches from a folder, including those in a subfolder that it names."""
    below: dict[str, list[str]] = {}
    for name in files:
        for place in (name, *map(str, PurePosixPath(name).parents)):
            below.setdefault(place, []).append(name)
    found = {}
    for word in words if files else ():
        path = posixpath.normpath(posixpath.join(folder, word))
        places = [place for place in below if _matches(place, path)] if "*" in word else [path]
        if names := [name for place in places for name in below.get(place, ())]:
            found[word] = names
    return found


def _matches(path: str, pattern: str) -> bool:
    if "**/" in pattern:
        return fnmatchcase(path, pattern.replace("**/", "*"))
    return path.count("/") == pattern.count("/") and fnmatchcase(path, pattern)
