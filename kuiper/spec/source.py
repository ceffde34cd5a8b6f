"""Reader of YAML that keeps the location of every key.

Scalars follow YAML 1.2's core schema: `1e-3` is a number; `no`, `on`, `1:30` and `2026-01-01`
are text. Tags, duplicate keys and documents that expand without bound are refused.
"""

import difflib
import hashlib
import math
import os
import re
import reprlib
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar

import yaml

from kuiper.files.messages import FileError
from kuiper.files.text import decode
from kuiper.spec import slips, validation
from kuiper.spec.problems import ARGUMENT as ARGUMENT
from kuiper.spec.problems import OVERRIDES as OVERRIDES
from kuiper.spec.problems import InvalidSpec, Problem
from kuiper.spec.spelling import SpelledFloat, as_typed

MAX_BYTES = 1 << 20
MAX_NODES = 50_000  # after aliases are expanded
MAX_DEPTH = 32
MAX_KEYS = 1_000  # of one mapping

KeyPath = tuple[str | int, ...]
MOVE_TO_MODULE = (
    "a job imports its code by name: move it into a module such as mine.py, "
    "write {'_target_': 'mine.NAME'}, and add 'mine' to `allow`"
)


@dataclass
class Document:
    """Plain data read from YAML, and the location of every key.

    Attributes:
        name: what the user called it: a path, or the option it came from.
        data: builtin types only.
        text: that it was read from.
        locations: path of a key -> "conf.yml:12".
        problems: duplicate keys and the like, which do not keep the rest from being checked.
        words: "group.parameter" -> its name in a file with words of its own, as Kuiper's.
        replaced: key of job_conf -> the `Node` that it held before an override named a choice.
        files: the names of the files that a defaults list merged into it, in that order.
        dropped: each key of job_conf and its `Node` that one of these files dropped by naming another choice.
        earlier: the `Node` of job_conf before each of these files, and before each override.
        file_values: key of job_conf -> the name of each file that the study names -> the value in it.
        digests: of the settings in each file that was read for it, by absolute path. Comments do not count.
    """

    name: str
    data: Any
    locations: dict[KeyPath, str] = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)
    text: str = ""
    words: dict[str, str] = field(default_factory=dict)
    replaced: dict[str, Any] = field(default_factory=dict)
    files: list[str] = field(default_factory=list)
    dropped: list[tuple[str, Any]] = field(default_factory=list)
    earlier: list[Any] = field(default_factory=list)
    file_values: dict[str, dict[str, Any]] = field(default_factory=dict)
    digests: dict[str, str] = field(default_factory=dict)

    def location(self, *path: str | int) -> str:
        """Return the location of the key at `path`, or of its nearest ancestor that has one."""
        for end in range(len(path), 0, -1):
            if path[:end] in self.locations:
                return self.locations[path[:end]]
        return self.locations.get((), self.name)

    def problem(self, path: Sequence[str | int], message: str, remedy: str) -> None:
        """Record a problem of the key at `path`."""
        self.problems.append(Problem(self.location(*path), ".".join(map(str, path)), message, remedy))

    def require_mapping(self) -> None:
        """Raise InvalidSpec unless the document holds keys and values."""
        if not isinstance(self.data, dict):
            remedy = "write keys and values: job_name: ..., job_conf: ..."
            raise _invalid(self.location(), "does not hold a mapping", remedy)

    def put(self, path: KeyPath, value: Any, location: str) -> None:
        """Replace the value at `path`, creating the mappings above it."""
        target = self.data
        for part in path[:-1]:
            if not isinstance(target.get(part), dict):
                target[part] = {}
            target = target[part]
        target.pop(path[-1], None)  # set again at the end: what comes later wins
        target[path[-1]] = value
        self.forget(path)
        self.locations[path] = location

    def forget(self, path: KeyPath) -> None:
        """Drop the locations at and below `path`."""
        self.locations = {at: location for at, location in self.locations.items() if at[: len(path)] != path}

    def flatten_job_conf(self) -> None:
        """Kuiper's list of one-key maps becomes a mapping; keys keep their locations."""
        conf = self.data.get("job_conf")
        if not isinstance(conf, list):
            return
        flat: dict[str, Any] = {}
        for index, item in enumerate(conf):
            if not isinstance(item, dict):
                message = f"is {validation.shown(item)}, and must be a key with its value"
                self.problem(("job_conf", index), message, "write each item as `- key: value`")
                continue
            for key, value in item.items():
                old, new = ("job_conf", index, key), ("job_conf", key)
                if key in flat:
                    message = f"is set twice; first at {self.location(*new)}"
                    self.problem(old, message, "keep one of the two")
                    continue
                flat[key] = value
                moved = {new + at[3:]: line for at, line in self.locations.items() if at[:3] == old}
                self.locations.update(moved)
        self.data["job_conf"] = flat

    def with_options(self) -> str:
        """Return the text, and as comments below it the options laid over it, but for those on how to log in."""
        options = [
            at for path, at in self.locations.items() if path[:1] != ("auth",) and at.startswith((*OVERRIDES, "--set "))
        ]
        said = [f"# {' '.join(option.split())}\n" for option in dict.fromkeys(options)]
        return "".join([self.text, "\n# Submitted with\n" if said else "", *said])


class _Loader(yaml.SafeLoader):
    yaml_implicit_resolvers: ClassVar[dict[Any, Any]] = {}  # type: ignore[misc]  # stubs call it an instance's


for _tag, _pattern, _first in [
    ("null", r"~|null|Null|NULL|", ["~", "n", "N", ""]),
    ("bool", r"true|True|TRUE|false|False|FALSE", list("tTfF")),
    ("int", r"[-+]?[0-9]+|0o[0-7]+|0x[0-9a-fA-F]+", list("-+0123456789")),
    (
        "float",
        r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?|[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)",
        list("-+.0123456789"),
    ),
    ("merge", r"<<", ["<"]),
]:
    _Loader.add_implicit_resolver(f"tag:yaml.org,2002:{_tag}", re.compile(rf"(?:{_pattern})\Z"), _first)


class _Dumper(yaml.SafeDumper):
    """Quotes the texts that `_Loader` would take for something else."""

    yaml_implicit_resolvers = _Loader.yaml_implicit_resolvers

    def ignore_aliases(self, data: Any) -> bool:
        """Write a value that is there twice out twice."""
        return True

    def represent_as_typed(self, number: float) -> yaml.ScalarNode:
        """Write `1e-05`, where PyYAML writes `1.0e-05`."""
        if not math.isfinite(number):
            return self.represent_float(number)
        return self.represent_scalar("tag:yaml.org,2002:float", str(number))


_Dumper.add_representer(float, _Dumper.represent_as_typed)
_Dumper.add_representer(SpelledFloat, _Dumper.represent_as_typed)


def dump(data: Mapping[str, Any]) -> str:
    """Return YAML that `parse` reads as this mapping."""
    return yaml.dump(dict(data), Dumper=_Dumper, sort_keys=False, allow_unicode=True)


def written(data: Mapping[str, Any], name: str) -> Document:
    """Write a mapping as YAML, and read that.

    Raises:
        InvalidSpec: it holds something that YAML has no plain form for, or itself.
    """
    return parse(dump(_builtin(data, name, ())), name, lines=False)


def _builtin(value: Any, name: str, path: KeyPath) -> Any:
    """Return a value in builtin types. NumPy's numbers become Python's; arrays, series and ranges become lists."""
    if len(path) > MAX_DEPTH:
        raise _invalid(name, f"nests deeper than {MAX_DEPTH} levels", "write it flatter")
    if type(value).__module__.partition(".")[0] in ("numpy", "pandas") and hasattr(value, "tolist"):
        value = value.tolist()
    if isinstance(value, Mapping):
        return {_builtin(key, name, path): _builtin(item, name, (*path, key)) for key, item in value.items()}
    if isinstance(value, list | tuple | range):
        items = [_builtin(item, name, (*path, index)) for index, item in enumerate(value[: MAX_NODES + 1])]
        return tuple(items) if isinstance(value, tuple) else items
    if type(value) in (str, int, float, SpelledFloat, bool, type(None)):
        return value
    remedy = "give text, numbers, lists and dicts"
    if callable(value):
        module, function = getattr(value, "__module__", "__main__"), getattr(value, "__qualname__", "")
        is_importable = module != "__main__" and function.isidentifier()
        remedy = f"name it as text: {{'_target_': '{module}.{function}'}}" if is_importable else MOVE_TO_MODULE
    message = f"is {reprlib.repr(value)} of type {type(value).__name__}"
    raise _invalid(name, message, remedy, ".".join(map(str, path)))


def script_lines(command: str) -> str:
    """Return the lines of the shortest spec that runs a command, each after a line break."""
    lines = [
        "job_name: original",
        "job_conf:",
        "  script:",
        f"    command: {command}",
        '    scores: ["Accuracy: {top_1}"]',
    ]
    return "".join(f"\n       {line}" for line in lines)


def load(path: str | Path) -> Document:
    """Read a YAML file.

    Raises:
        InvalidSpec: it is missing, unreadable, empty, not YAML, or expands beyond `MAX_NODES`.
    """
    name = str(path)
    try:
        with open(path, "rb") as file:
            raw = file.read(MAX_BYTES + 1)
            size = max(len(raw), os.fstat(file.fileno()).st_size)
    except FileNotFoundError:
        raise _invalid(name, "no such file", _beside(Path(path))) from None
    except IsADirectoryError:
        raise _invalid(name, "is a folder", "give the path of the YAML file in it") from None
    except (OSError, ValueError) as error:
        raise _invalid(name, f"cannot be read: {error}", "check the path and its permissions") from None
    if name.endswith((".py", ".sh")):
        command = shlex.join(["python" if name.endswith(".py") else "bash", os.path.basename(name)])
        raise _invalid(
            name, "is a program, and kuiper takes a spec", f"write conf.yml beside it:{script_lines(command)}"
        )
    if len(raw) > MAX_BYTES:
        raise _invalid(name, f"has {size} bytes, and at most {MAX_BYTES} are read", "is it a job spec?")
    try:
        text = decode(raw, name)
    except FileError as error:
        raise _invalid(error.location, error.problem, error.remedy) from None
    document = parse(text, name, key=Path(path).parent.name)  # A folder of a defaults list is named after its key.
    if document.data is None:
        raise _invalid(name, "is empty", "`kuiper init --local 2 other.yml` writes a first one")
    document.digests[os.path.abspath(path)] = digest_of(document.data)
    return document


def digest_of(data: Any) -> str:
    """Return the digest of a file's settings."""
    return hashlib.sha256(repr(data).encode()).hexdigest()[:16]


def _beside(path: Path) -> str:
    """Return the remedy for a file that is not there."""
    try:
        there = [one.name for one in path.parent.iterdir() if one.suffix in (".yml", ".yaml")]
    except OSError:
        there = []
    close = difflib.get_close_matches(path.name, there, n=1, cutoff=0.7)
    return (
        f"did you mean {str(path.with_name(close[0]))!r}?"
        if close
        else ("give the path of a job spec; `kuiper init --local 2` writes a first one")
    )


def parse(text: str, name: str, lines: bool = True, key: str = "") -> Document:
    """Read YAML from text, which is the value of `key`. `lines` gives locations line numbers (an option has none).

    Raises:
        InvalidSpec: not YAML, or it expands beyond `MAX_NODES`.
    """
    _check_size(text, name, lines)
    try:
        node = yaml.compose(text, _Loader)
    except yaml.MarkedYAMLError as error:
        raise _syntax(error, text, name, lines) from None
    except (yaml.YAMLError, ValueError) as error:
        raise _invalid(name, f"is not YAML: {str(error).splitlines()[0]}", "remove that character") from None
    except RecursionError:
        raise _invalid(name, f"nests deeper than {MAX_DEPTH} levels", "write it flatter") from None
    document = Document(name, None, text=text)
    if node is not None:
        document.data = _Builder(document, lines, key).build(node, ())
    return document


def _check_size(text: str, name: str, lines: bool) -> None:
    """Refuse too many values, keys or levels at the first excess, with libyaml: `_Loader` is much slower."""
    values = 0
    enclosing: list[int | None] = [None]  # keys and values so far in each open mapping; None for a list
    with suppress(yaml.YAMLError, ValueError):  # `parse` reports these
        for event in yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
            if isinstance(event, yaml.CollectionEndEvent):
                enclosing.pop()
            if not isinstance(event, yaml.NodeEvent):
                continue
            where = f"{name}:{event.start_mark.line + 1}" if lines and event.start_mark else name
            if (seen := enclosing[-1]) is not None:
                enclosing[-1] = seen + 1
            values += 1 if seen is None else seen % 2
            if values > MAX_NODES:
                raise _invalid(where, f"has more than {MAX_NODES} values", "shorten its lists")
            if seen == 2 * MAX_KEYS:
                raise _invalid(where, f"has a mapping with more than {MAX_KEYS} keys", "is it a job spec?")
            if len(enclosing) > MAX_DEPTH + 1:
                raise _invalid(where, f"nests deeper than {MAX_DEPTH} levels", "write it flatter")
            if isinstance(event, yaml.CollectionStartEvent):
                enclosing.append(0 if isinstance(event, yaml.MappingStartEvent) else None)


def _invalid(location: str, message: str, remedy: str, key: str = "") -> InvalidSpec:
    return InvalidSpec([Problem(location, key, message, remedy)])


def _syntax(error: yaml.MarkedYAMLError, text: str, name: str, lines: bool) -> InvalidSpec:
    mark = error.problem_mark or error.context_mark
    if error.context_mark and "could not find expected ':'" in str(error.problem):
        mark = error.context_mark  # where that word is; the other is where the next one is
    if mark is None:
        return _invalid(name, f"is not YAML: {error.problem}", "correct the syntax")
    location = f"{name}:{mark.line + 1}" if lines else name
    line = (text.splitlines() or [""])[min(mark.line, len(text.splitlines()) - 1)]
    if text[mark.index : mark.index + 1] == "\t" or "\t" in line[: len(line) - len(line.lstrip())]:
        return _invalid(location, "has a tab where YAML wants spaces", "indent with spaces")
    remedy = f"look at column {mark.column + 1}: {line.strip()[:60]!r}"
    if re.search(r"\[[0-9A-Fa-f]*:[0-9A-Fa-f:.]*(%\w+)?\]", line):
        remedy += "; an IPv6 address in brackets needs quotes: '[::1]:2'"
    above = "".join(text.split("\n")[max(mark.line - 1, 0) : mark.line])
    if not slips.invisible(line) and slips.invisible(above.partition(":")[2][:1]):  # YAML notices it a line later
        location, line = f"{name}:{mark.line}" if lines else name, above
    if odd := slips.invisible(line):
        return _invalid(
            location,
            f"has an invisible character, {odd}, where YAML wants a space",
            f"type the spaces of that line again: {line.strip()[:60]!r}",
        )
    if "could not find expected ':'" in str(error.problem):
        remedy += "; write a key, a colon, a space and its value: `seed: 1`"
    if "cannot start any token" in str(error.problem) or "undefined alias" in str(error.problem):
        remedy += "; a value that begins with one of * & @ % ` ! | > needs quotes"
    if "mapping values are not allowed" in str(error.problem):
        remedy += "; a value that holds ': ' needs quotes, and keys of one level the same indent"
    return _invalid(location, f"is not YAML: {error.problem}", remedy)


class _Builder:
    """Turns PyYAML's node graph into plain data, counting what aliases expand to."""

    def __init__(self, document: Document, lines: bool, key: str) -> None:
        self.document = document
        self.key = key
        self.lines = lines
        self.count = 0

    def location(self, node: yaml.Node) -> str:
        name = self.document.name
        return f"{name}:{node.start_mark.line + 1}" if self.lines else name

    def build(self, node: yaml.Node, path: KeyPath) -> Any:
        self.count += 1
        if self.count > MAX_NODES:
            remedy = "its anchors and aliases multiply; write the values out"
            raise _invalid(self.location(node), f"expands to more than {MAX_NODES} values", remedy)
        if len(path) > MAX_DEPTH:
            remedy = "write it flatter; an alias must not hold itself"
            raise _invalid(self.location(node), f"nests deeper than {MAX_DEPTH} levels", remedy)
        self.document.locations.setdefault(path, self.location(node))
        if isinstance(node, yaml.MappingNode) and node.tag.endswith(":map"):
            return self.mapping(node, path)
        if isinstance(node, yaml.SequenceNode) and node.tag.endswith(":seq"):
            return [self.build(child, (*path, index)) for index, child in enumerate(node.value)]
        return self.scalar(node, path)

    def mapping(self, node: yaml.MappingNode, path: KeyPath) -> dict[str, Any]:
        result: dict[str, Any] = {}
        merged: list[yaml.Node] = []
        if node.flow_style and node.value and (numbers := self.numbers_in_braces(node)):
            self.problem(
                self.location(node),
                path,
                f"is {{{numbers}}}, in braces, which are for keys and their values",
                f"write a list, in brackets: [{numbers}]",
            )
            return result
        before: yaml.Node | None = None
        for key_node, value_node in node.value:
            if node.flow_style and self.split_number(before, key_node, value_node, path):
                continue
            before = value_node
            if key_node.tag == "tag:yaml.org,2002:merge":
                merged += value_node.value if isinstance(value_node, yaml.SequenceNode) else [value_node]
                continue
            location = self.location(key_node)
            if not isinstance(key_node, yaml.ScalarNode) or key_node.tag != "tag:yaml.org,2002:str":
                name = key_node.value if isinstance(key_node, yaml.ScalarNode) else "a list or mapping"
                self.problem(location, path, f"has the key {name!r}, which is not a word", "put it in quotes")
                continue
            key = self.plain(key_node, (*path, key_node.value))
            here = (*path, key)
            if key in result:
                first = self.document.locations[here]
                self.problem(location, here, f"is set twice; first at {first}", "keep one of the two")
                continue
            self.document.locations[here] = location
            result[key] = self.build(value_node, here)
        for base in merged:
            inherited = self.build(base, (*path, "<<"))
            if not isinstance(inherited, dict):
                self.problem(self.location(base), (*path, "<<"), "merges what is no mapping", "write <<: *name")
                continue
            for key, value in inherited.items():
                if key not in result:
                    result[key] = value
                    self.document.locations[(*path, key)] = self.location(base)
        return result

    def numbers_in_braces(self, node: yaml.MappingNode) -> str:
        """The keys of {1, 2, 3}, "" of any other mapping."""
        keys = [
            key.value
            for key, value in node.value
            if key.tag.endswith(":int") and isinstance(value, yaml.ScalarNode) and value.value == ""
        ]
        return ", ".join(keys) if len(keys) == len(node.value) else ""

    def split_number(self, before: yaml.Node | None, key: yaml.Node, value: yaml.Node, path: KeyPath) -> bool:
        """Report a key that is the second half of a number with a comma, {lr: 0,05}; return True for one."""
        halves = [part.value if isinstance(part, yaml.ScalarNode) else "" for part in (before, key)]
        if value.value != "" or not re.fullmatch(r"[-+]?\d+", halves[0]) or not re.fullmatch(r"\d+\w*", halves[1]):
            return False
        self.problem(
            self.location(key),
            path,
            f"has a number with a comma, {','.join(halves)}, which ends a value here",
            f"write {'.'.join(halves)}",
        )
        return True

    def plain(self, node: yaml.ScalarNode, path: KeyPath) -> str:
        """Return the text of a scalar; report invisible characters and curly quotes in one without quotes."""
        text: str = node.value
        if node.style is not None:
            return text
        if odd := slips.invisible(text):
            self.problem(
                self.location(node), path, f"is {text!r}, with an invisible character, {odd}", "type its spaces again"
            )
        if text[:1] and text[0] in slips.QUOTES:
            self.problem(
                self.location(node),
                path,
                f"begins with the quotation mark {text[0]}, which YAML does not know",
                "write \" or ', or no quotes",
            )
        return text

    def scalar(self, node: yaml.Node, path: KeyPath) -> Any:
        text, tag = node.value, node.tag.removeprefix("tag:yaml.org,2002:")
        try:
            if isinstance(node, yaml.ScalarNode):
                match tag:
                    case "str":
                        return self.plain(node, path)
                    case "null":
                        return None
                    case "bool":
                        return {"true": True, "false": False}[text.lower()]
                    case "int":
                        base = 8 if text[:2] == "0o" else 16 if text[:2] == "0x" else 10
                        return as_typed(int(text, base), text, (self.key, *path))
                    case "float":
                        number = float(text.lower().replace(".inf", "inf").replace(".nan", "nan"))
                        return as_typed(number, text, (self.key, *path))
        except ValueError, KeyError:
            message = f"is {text!r}, which is not what its tag says"
        else:
            message = f"has the tag {node.tag!r}, and tags are not read"
        self.problem(self.location(node), path, message, "remove the tag")
        return None

    def problem(self, location: str, path: KeyPath, message: str, remedy: str) -> None:
        key = ".".join(str(part) for part in path)
        self.document.problems.append(Problem(location, key, message, remedy))
