"""The sources of a script, as far as they can be found without running it."""

import io
import os
import re
import tokenize
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from kuiper.config.script.command_line import CommandLine
from kuiper.kinds.project import ProjectFiles
from kuiper.results.script_options import Options
from kuiper.spec.job import Spec

COMMAND = "script.command"
_LAYOUT = tokenize.COMMENT, tokenize.NL, tokenize.INDENT, tokenize.DEDENT


class Sources:
    """The files that a job names. Of several with one name, only those nearest to the words of its command count.

    Attributes:
        files: their texts without comments and docstrings, by their paths from the spec's folder, the nearest last.
        texts: those, and then COMMAND.
    """

    def __init__(self, project: ProjectFiles, spec: Spec, line: CommandLine) -> None:
        def nearness(path: str) -> int:
            return max((len(each.parts) for each in (Path(path), *Path(path).parents) if each in named), default=0)

        named = {each for word in line["words"] for each in (Path(word), *Path(word).parents)}
        folder = spec.path.parent
        paths = sorted((os.path.relpath(project.root / name, folder) for name in project.named_by(spec)), key=nearness)
        nearest = {Path(path).name: nearness(path) for path in paths}
        whole = {
            path: (folder / path).read_text(errors="replace")
            for path in paths
            if nearness(path) == nearest[Path(path).name]
        }
        self.options = Options(whole.values())
        self.files = {path: _without_prose(text, path.endswith(".py")) for path, text in whole.items()}
        self.texts = self.files | {COMMAND: line["shown"]}

    def find(self, pattern: re.Pattern[str], *suffixes: str) -> Iterator[tuple[str, re.Match[str]]]:
        """Yield each match with its place, such as `main.py:12`. Suffixes limit the files."""
        for path, text in reversed(self.texts.items()):
            for found in pattern.finditer(text) if path.endswith(suffixes or "") else ():
                line = text.count("\n", 0, found.end()) + 1
                yield path if path == COMMAND else f"{path}:{line}", found


def _without_prose(text: str, is_python: bool) -> str:
    """Remove comments, and strings that are whole statements. The lines keep their numbers."""
    with suppress(tokenize.TokenError, SyntaxError):
        if is_python:
            return _without_tokens(text)
    return re.sub(r"""(?m)^((?:[^'"\n]|'[^'\n]*'|"[^"\n]*")*?)(?<!\S)#.*""", r"\1", text)


def _without_tokens(source: str) -> str:
    lines = io.StringIO(source).readlines()
    tokens = [*tokenize.generate_tokens(iter(lines).__next__)]
    prose = [token for token in tokens if token.type == tokenize.COMMENT]
    code = [token for token in tokens if token.type not in _LAYOUT]
    ends = [True, *(token.type == tokenize.NEWLINE for token in code), True]
    prose += [token for at, token in enumerate(code) if token.type == tokenize.STRING and ends[at] and ends[at + 2]]
    for (first, start), (last, end) in sorted(((token.start, token.end) for token in prose), reverse=True):
        lines[first - 1 : last] = [lines[first - 1][:start] + lines[last - 1][end:], *["\n"] * (last - first)]
    return "".join(lines)
