"""The entries of `launcher.slurm.extra`, read as options of sbatch."""

import re
import shlex
from collections.abc import Iterable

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


def value_of(extra: Iterable[str], *names: str) -> str:
    """Return the last value that the entries give an option with any of these names; "" if they give none."""
    words = [word for entry in extra for word in arguments(entry)]
    value = ""
    for word, following in zip(words, [*words[1:], ""], strict=False):
        name, attached = word.partition("=")[::2] if word.startswith("--") else (word[:2], word[2:])
        if name in names:
            value = attached or following
    return value
