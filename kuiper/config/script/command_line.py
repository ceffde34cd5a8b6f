"""The command line of a script, from `script.command` and `script.flags`.

Its words are templates for `string.Template`, since environment variables get their values on the job's host.
"""

import hashlib
import os
import re
import shlex
from collections.abc import Collection, Iterator, Mapping
from string import Template
from typing import Any, TypedDict

from kuiper.config.script.references import FLAGS, REFERENCE, References, as_text
from kuiper.errors import SpecError
from kuiper.results.script_options import option_of
from kuiper.script.command import MASK, RANK_VARIABLES, SPLIT_PATH

_VARIABLE = r"\$(?:[A-Za-z_]\w*|\{[A-Z_][A-Z0-9_]*\})"
_TOKEN = re.compile(
    rf"""(?P<space>[ \t]+|\\\n|(?<!\S)\\[ ]|(?<!\S)\#.*)
    |(?P<operator>[|&;<>`\n]+|\$\()
    |(?P<reference>{REFERENCE})
    |(?P<variable>{_VARIABLE})
    |(?P<home>(?:(?<!\S)|(?<=^\w=))~(?=/|\s|$))
    |'(?P<single>[^']*)'
    |"(?P<double>(?:[^"\\]|\\.)*)"
    |(?P<quote>['"])
    |\\?(?P<text>.)""",
    re.VERBOSE,
)
_IN_SINGLE_QUOTES = re.compile(rf"(?P<reference>{REFERENCE})|(?P<text>.)", re.DOTALL)
_IN_DOUBLE_QUOTES = re.compile(
    rf'(?P<operator>`|\$\()|(?P<reference>{REFERENCE})|(?P<variable>{_VARIABLE})|(?:\\(?=[$"\\`]))?(?P<text>.)',
    re.DOTALL,
)
_IN_VALUE = re.compile(
    r"\$(?:({0})\b|\{{({0})\}}|\{{oc\.env:(?P<secret>\w+)\}})?".format("|".join([*RANK_VARIABLES, SPLIT_PATH]))
)
_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)
_SHELL_REMEDY = (
    "put the commands into a shell script, and write `command: bash run.sh`; quotes keep such a sign as text"
)


class CommandLine(TypedDict):
    """`job.command_line` of a resolved configuration."""

    variables: dict[str, str]  # the leading assignments
    words: list[str]
    shown: str  # the line as a shell would take it


def command_line(command: str, flags: Mapping[str, Any], references: References) -> CommandLine:
    """Split a command as a shell would, resolve its references, and append the flags that it does not refer to.

    Args:
        flags: resolved values by name.

    Raises:
        SpecError: the command needs a shell, or names no program.
    """
    words, variables = split_words(command.strip(), references), {}
    while words and (assignment := _ASSIGNMENT.fullmatch(words[0])):
        variables[assignment[1]] = re.sub(r"^~(?=/|$)", "${HOME}", assignment[2])
        del words[0]
    if not words or not words[0]:
        raise SpecError("names no program", "write, for example, `command: python main.py`")
    if words[0] in ("cd", "source", "export"):
        raise SpecError(f"begins with {words[0]}, which only a shell can run", _SHELL_REMEDY)
    for name, value in flags.items():
        if FLAGS + name not in references.used:
            words += _flag_words(name, value, references.secrets)
    return line_of(variables, words)


def line_of(variables: dict[str, str], words: list[str]) -> CommandLine:
    """Return the command line with these assignments and words."""
    shown = [*(f"{name}={_shown(value)}" for name, value in variables.items()), *map(_shown, words)]
    return {"variables": variables, "words": words, "shown": " ".join(shown)}


def variable_digests(line: CommandLine, environment: Mapping[str, str], exempt: Collection[str]) -> dict[str, str]:
    """Return a digest of each variable of a command that the user has set, so that another value is another job."""
    names = {
        name for word in (*line["words"], *line["variables"].values()) for name in Template(word).get_identifiers()
    }
    names = (names & environment.keys()) - {"HOME", "USER", "PWD", MASK, SPLIT_PATH, *exempt}
    return {name: hashlib.sha256(os.fsencode(environment[name])).hexdigest()[:8] for name in sorted(names)}


def split_words(command: str, references: References) -> list[str]:
    """Split a text as a shell would, and resolve its references."""
    words: list[list[str]] = [[]]
    for token in _TOKEN.finditer(command):
        if token.lastgroup == "space":
            words.append([])
        else:
            words[-1].append(_template(token, references))
    return ["".join(parts) for parts in words if parts]


def _template(token: re.Match[str], references: References) -> str:
    """Return the part of a word that a token stands for."""
    kind = token.lastgroup or "text"
    text = token[kind]
    if kind == "operator":
        what = "several lines" if text.isspace() else f"`{text.strip()}`"
        remedy = "end each line but the last with a backslash; or " * text.isspace() + _SHELL_REMEDY
        raise SpecError(f"has {what}, and no shell runs it", remedy)
    if kind == "quote":
        raise SpecError(f"has a {text} that is not closed", "close the quote")
    if kind in ("single", "double"):
        inner = (_IN_SINGLE_QUOTES if kind == "single" else _IN_DOUBLE_QUOTES).finditer(text)
        return "".join(_template(each, references) for each in inner)
    if kind == "reference":
        return _value_template(references.resolve(text), references.secrets)
    if kind in ("variable", "home"):
        return "${HOME}" if kind == "home" else f"${{{text.strip('${}')}}}"
    return text.replace("$", "$$")


def _value_template(value: Any, secrets: Collection[str]) -> str:
    """Return a value as it is, except for secrets and the variables that differ between the processes of a job."""

    def template(found: re.Match[str]) -> str:
        if found["secret"] and found["secret"] not in secrets:
            return f"${found[0]}"
        return f"${{{found[found.lastindex]}}}" if found.lastindex else "$$"

    return _IN_VALUE.sub(template, as_text(value))


def _flag_words(name: str, value: Any, secrets: Collection[str]) -> Iterator[str]:
    if value is None or value is False:  # `kuiper.kinds.script.flags` finds the words for False.
        return
    yield option_of(name).replace("$", "$$")
    if value is not True:
        yield from (_value_template(each, secrets) for each in (value if isinstance(value, list) else [value]))


def _shown(word: str) -> str:
    """Quote the text of a word, and leave its variables outside the quotes."""
    parts = re.findall(r"\$\{\w+\}|(?:\$\$|[^$])+", word) or [""]
    shown = [part if part.startswith("${") else shlex.quote(part.replace("$$", "$")) for part in parts]
    return re.sub(r"^\$\{(\w+)\}$", r"$\1", "".join(shown))
