"""`#SBATCH` lines whose values reach sbatch unchanged."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence

_FREE_TEXT = re.compile(
    r"(--(?:comment|extra|wckey|export|chdir|output|error))(?:=|\s+)(?![\s\"'])(.*?)(\s+--?[a-zA-Z].*)?"
)
"""An option that takes arbitrary text, its unquoted value, and any options that follow."""


def arguments(entry: str) -> list[str]:
    """Split an entry of `launcher.slurm.extra` into arguments.

    The unquoted value of an option such as --comment is taken literally, up to the next option. Anything else is split
    as a shell would split it, so `--exclude n0`, `-N 2 --hold` and `--comment="my run"` all work.
    """
    if (found := _FREE_TEXT.fullmatch(entry.strip())) and not re.search(r"=[\"']|\\[ #]", found[2]):
        return [f"{found[1]}={found[2]}", *arguments(found[3] or "")]
    for text in (re.sub(r"\s#.*", "", entry), entry):  # the # may be inside quotes
        try:
            return shlex.split(text)
        except ValueError:
            continue
    return [entry]


def directive(words: Sequence[str]) -> str:
    """Return the `#SBATCH` line with these arguments."""
    return " ".join(["#SBATCH", *map(_quoted, words)])


def _quoted(word: str) -> str:
    """Quote for sbatch, in which a backslash escapes the next character even inside single quotes."""
    if word and not re.search(r"""[\s#"'\\]""", word):
        return word
    option, equals, value = word.partition("=") if re.match(r"--[\w-]+=", word) else ("", "", word)
    return option + equals + '"' + re.sub(r'(["\\])', r"\\\1", value) + '"'
