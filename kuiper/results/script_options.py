"""The command-line options that a script's sources declare with argparse or click."""

from __future__ import annotations

import ast
import warnings
from collections.abc import Iterable, Iterator
from contextlib import suppress


def option_of(flag: str) -> str:
    """Return the option that stands for a key of `script.flags`."""
    return flag if flag.startswith("-") else f"--{flag}"


class Options:
    """Maps each option, such as `--lr`, to the keyword arguments of its declaration, as source text.

    An option that turns another one off is the argument `negation` of that one.
    """

    def __init__(self, sources: Iterable[str]) -> None:
        self.declared = {name: arguments for text in sources for name, arguments in _declarations(text)}

    def words_for_false(self, option: str) -> list[str] | None:
        """Return the words that turn an option off; None if the sources show no way to do that."""
        name, own = option.lstrip("-"), self.declared.get(option, {})
        negations = [own.get("negation"), *(f"--no{gap}{name}" for gap in "-_" if f"--no{gap}{name}" in self.declared)]
        if any(negations):
            return [next(filter(None, negations))]
        is_switch = own.get("action") == "'store_true'" or own.get("is_flag") == "True"
        is_switch_of_other = own.get("action") == "'store_false'" and "dest" in own  # such as --no-cuda
        return [] if (is_switch and own.get("default") != "True") or is_switch_of_other else None

    def default(self, option: str) -> str:
        """Return the default of an option; "" if it is unknown or means that the option is off."""
        text = self.declared.get(option, {}).get("default", "")
        return "" if text.strip("'").lower() in ("none", "false", "[]", "0", "0.0", "") else text


def _declarations(source: str) -> Iterator[tuple[str, dict[str, str]]]:
    nodes: list[ast.AST] = []
    if any(word in source for word in ("add_argument", "option(")):
        with warnings.catch_warnings(action="ignore"), suppress(SyntaxError, ValueError):
            nodes = list(ast.walk(ast.parse(source)))
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        texts = [each.value for each in call.args if isinstance(each, ast.Constant) and isinstance(each.value, str)]
        arguments = {str(each.arg): ast.unparse(each.value) for each in call.keywords}
        function = getattr(call.func, "attr", getattr(call.func, "id", ""))
        for text in texts if function.endswith(("add_argument", "option")) else ():
            option, _, negation = text.partition("/")
            if "BooleanOptionalAction" in arguments.get("action", ""):
                negation = f"--no-{option.lstrip('-')}"
            yield option, arguments | {"negation": negation}
