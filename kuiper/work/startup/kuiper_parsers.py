"""Log what a script's argparse parsers make of its flags, for `kuiper.script.arrivals`.

Like `sitecustomize`, which imports it, this file suits any Python 3 and imports nothing of kuiper.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

FLAGS = "KUIPER_FLAGS"
"""The path of the log, and a line `OPTION<tab>KIND` per flag. A kind is one of those below, or a number of words."""
TRUE, FALSE, SPELLED_FALSE = "true", "false", "spelled false"
READ, MISSED = "read", "missed"
"""A line of the log is `OPTION<tab>EVENT<tab>FAULT`. A flag that one parser has missed may be read by another."""
_MOST_PARSES = 100


def _fault(option: str, kind: str, action: "Any", value: object) -> str:
    """Say how the value that a parser has stored differs from the flag; "" if it does not."""
    stored = "sets %s to %.60r" % (action.dest, value)
    if kind == FALSE:
        is_on = value == action.const if action.nargs == 0 and action.const is not None else value
        return stored if is_on else ""
    if kind == TRUE:  # A switch such as --no-cuda may turn another name off.
        is_own_name = action.dest == option.lstrip("-").replace("-", "_")
        is_stored = action.nargs != 0 or (is_own_name and isinstance(action.const, bool))
        return stored if is_stored and not value else ""
    most = 1 if action.nargs in (None, "?") else action.nargs
    if isinstance(most, int) and most < (1 if kind == SPELLED_FALSE else int(kind)):
        return "takes %d words after %s" % (most, option)
    return stored if kind == SPELLED_FALSE and value is True else ""


def _event(option: str, kind: str, parser: "Any", words: "list[str]", result: "Any") -> "tuple[str, str] | None":
    """Return what one parse has done with a flag; None if it had nothing to do with it."""
    namespace, rest = result
    actions = parser._option_string_actions
    if option in (*rest, *getattr(namespace, "_unrecognized_args", ())):  # The latter are those of a subparser.
        return MISSED, "does not know %s, and leaves it over" % option
    is_given = any(word.partition("=")[0] == option for word in words)
    names = [option] if option in actions else [name for name in actions if is_given and name.startswith(option)]
    if not names:
        return None
    if kind != FALSE and not is_given:
        return MISSED, "is not given %s" % option
    action = actions[names[0]]
    return READ if words else MISSED, _fault(option, kind, action, getattr(namespace, action.dest, None))


def _observe(argparse: "Any", log: str, kinds: "list[list[str]]") -> None:
    """Wrap the method through which every way of parsing goes."""
    if not hasattr(argparse, "ArgumentParser"):  # The script has its own module of that name.
        return
    parse, turns = argparse.ArgumentParser._parse_known_args, iter(range(_MOST_PARSES))

    def parse_and_log(parser: "Any", words: "list[str]", *args: "Any", **options: "Any") -> "Any":
        result = parse(parser, words, *args, **options)
        frame: Any = sys._getframe()
        while frame.f_back and frame.f_code.co_filename in (__file__, argparse.__file__):
            frame = frame.f_back
        is_library = "-packages/" in frame.f_code.co_filename  # It may look for its own options only.
        if next(turns, None) is not None:
            events = [(option, _event(option, kind, parser, words, result)) for option, kind in kinds]
            lines = [(option, *event) for option, event in events if event and not (is_library and event[1])]
            with open(log, "ab") as file:
                file.write(os.fsencode("".join("\t".join(line).replace("\n", " ") + "\n" for line in lines)))
        return result

    argparse.ArgumentParser._parse_known_args = parse_and_log


class _OnImport:
    """A finder that waits for argparse. Importing that now would load modules which the script's own may replace."""

    def __init__(self, observe: "Any") -> None:
        self._observe = observe

    def find_spec(self, name: str, path: "Any" = None, target: "Any" = None) -> "Any":
        spec = sys.modules["_frozen_importlib_external"].PathFinder.find_spec(name) if name == "argparse" else None
        if spec and spec.loader:
            run = spec.loader.exec_module
            spec.loader.exec_module = lambda module: run(module) or self._observe(module)
        return spec


def observe_parsers() -> None:
    """Begin to log, if the job has flags."""
    log, *flags = os.environ.get(FLAGS, "").split("\n")
    if not (flags and os.access(os.path.dirname(log), os.W_OK)):  # A container may lack the folder.
        return
    kinds = [line.split("\t") for line in flags]
    if "argparse" in sys.modules:
        _observe(sys.modules["argparse"], log, kinds)
    else:
        sys.meta_path.insert(0, _OnImport(lambda module: _observe(module, log, kinds)))
