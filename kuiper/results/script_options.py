"""The command-line options that a script's sources declare with argparse, click or absl."""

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

    def value_for(self, option: str, value: bool) -> list[str]:
        """Return the word that follows an option for true or false; [] unless its `type` reads such a word."""
        kind = self.declared.get(option, {}).get("type", "str")
        if kind == "str" or "is_flag" in self.declared[option] or (value and "const" in self.declared[option]):
            return []
        return [str(int(value)) if kind in ("int", "float") else "" if kind == "bool" and not value else str(value)]

    def words_for_false(self, option: str) -> list[str] | None:
        """Return the words that turn an option off; None if the sources show no way to do that."""
        name, own = option.lstrip("-"), self.declared.get(option, {})
        opposite = {"action": "'store_false'", "dest": own.get("dest")}.items()
        negations = [own.get("negation"), *(f"--no{gap}{name}" for gap in "-_" if f"--no{gap}{name}" in self.declared)]
        if own.get("action") == "'store_true'":
            negations += [other for other, arguments in self.declared.items() if opposite <= arguments.items()]
        if any(negations):
            return [next(filter(None, negations))]
        if value := self.value_for(option, False):
            return [option, *value]
        is_switch = own.get("action") == "'store_true'" or (own.get("is_flag") == "True" and not self.default(option))
        is_switch_of_other = own.get("action") == "'store_false'" and own["dest"] != _destination(option)  # --no-cuda
        return [] if (is_switch and own.get("default") != "True") or is_switch_of_other else None

    def respelled(self, option: str) -> str:
        """Return a declared option that differs from this one only in `-` and `_`, or ""."""
        return next((each for each in self.declared if each.replace("_", "-") == option.replace("_", "-")), "")

    def needs_value(self, option: str) -> bool:
        """Return True if an option has no `type` that reads true, and cannot stand alone. It may take the next flag."""
        own = self.declared.get(option, {"action": ""})
        is_switch = own.get("negation") or own.keys() & {"action", "const", "is_flag", "flag_value", "count", "None"}
        return not (is_switch or self.value_for(option, True))

    def words_for_list(self, option: str, items: list[str]) -> list[str] | None:
        """Return the words that give an option several values; None if it is one of absl's and takes only one."""
        kind = self.declared.get(option, {}).get("absl", "")
        if kind.endswith("list"):
            return [option, ("," if kind == "list" else " ").join(items)]
        if kind.startswith("multi"):
            return [word for item in items for word in (option, item)] or None
        return None if kind and len(items) != 1 else [option, *items]

    def default(self, option: str) -> str:
        """Return the default of an option; "" if it is unknown or means that the option is off."""
        text = self.declared.get(option, {}).get("default", "")
        return "" if text.strip("'").lower() in ("none", "false", "[]", "0", "0.0", "") else text


def _destination(option: str) -> str:
    return repr(option.lstrip("-").replace("-", "_"))


def _declarations(source: str) -> Iterator[tuple[str, dict[str, str]]]:
    calls: list[ast.Call] = []
    if any(word in source for word in ("add_argument", "option(", "DEFINE_")):
        with warnings.catch_warnings(action="ignore"), suppress(SyntaxError, ValueError):
            calls = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call)]
    settings = (each for call in calls if getattr(call.func, "attr", "") == "set_defaults" for each in call.keywords)
    defaults = {repr(each.arg): {"default": ast.unparse(each.value)} for each in settings}
    for call in calls:
        texts = [each.value for each in call.args if isinstance(each, ast.Constant) and isinstance(each.value, str)]
        arguments = {str(each.arg): ast.unparse(each.value) for each in call.keywords}
        function = getattr(call.func, "attr", getattr(call.func, "id", ""))
        if function.startswith("DEFINE_"):
            kind = function.removeprefix("DEFINE_")
            for name in texts[:1] or [arguments.get("name", "").strip("'")]:
                yield f"--{name}", {"absl": kind, "negation": f"--no{name}" * kind.startswith("bool")}
        for text in texts if function.endswith(("add_argument", "option")) else ():
            option, _, negation = text.partition("/")
            if "BooleanOptionalAction" in arguments.get("action", ""):
                negation = f"--no-{option.lstrip('-')}"
            if function.endswith("option") and arguments.get("type") == "bool":  # Unlike `bool`, click reads "False".
                arguments["type"] = "click.BOOL"
            dest = arguments.get("dest", _destination(max(texts, key=len)))
            yield option, arguments | defaults.get(dest, {}) | {"negation": negation, "dest": dest}
