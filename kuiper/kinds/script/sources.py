"""The sources of a script, as far as they can be found without running it."""

import os
import re
from collections.abc import Iterator
from pathlib import Path

from kuiper.config.script.command_line import CommandLine
from kuiper.kinds.project import ProjectFiles
from kuiper.results.script_options import Options
from kuiper.spec.job import Spec

COMMAND = "script.command"


class Sources:
    """The files that a job names. Of several with one name, only those nearest to the words of its command count.

    Attributes:
        texts: without comment lines, by their paths from the spec's folder, the nearest last; then COMMAND.
    """

    def __init__(self, project: ProjectFiles, spec: Spec, line: CommandLine) -> None:
        def nearness(path: str) -> int:
            return max((len(each.parts) for each in (Path(path), *Path(path).parents) if each in named), default=0)

        named = {each for word in line["words"] for each in (Path(word), *Path(word).parents)}
        folder = spec.path.parent
        paths = sorted((os.path.relpath(project.root / name, folder) for name in project.named_by(spec)), key=nearness)
        nearest = {Path(path).name: nearness(path) for path in paths}
        self.texts = {
            path: re.sub(r"(?m)^[ \t]*#.*", "", (folder / path).read_text(errors="replace"))
            for path in paths
            if nearness(path) == nearest[Path(path).name]
        }
        self.options = Options(self.texts.values())
        self.texts[COMMAND] = line["shown"]

    def find(self, pattern: re.Pattern[str], *suffixes: str) -> Iterator[tuple[str, re.Match[str]]]:
        """Yield each match with its place, such as `main.py:12`. Suffixes limit the files."""
        for path, text in reversed(self.texts.items()):
            for found in pattern.finditer(text) if path.endswith(suffixes or "") else ():
                line = text.count("\n", 0, found.end()) + 1
                yield path if path == COMMAND else f"{path}:{line}", found
