"""kuiper choices: the tables of what a spec can choose, read from the yamls of config/groups."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Annotated, Any

import typer

from kuiper import registry
from kuiper.cli.options import AsJson, Quiet, Verbose
from kuiper.config import metadata
from kuiper.display.called import as_called
from kuiper.display.output import print_json
from kuiper.errors import UsageError
from kuiper.spec import schema


def group_names(incomplete: str) -> list[str]:
    """Return the groups that begin with what was typed."""
    return [name for name in groups() if name.startswith(incomplete)]


def choices(
    group: Annotated[
        str, typer.Argument(metavar="GROUP", help="A group: aggregator, attack, model...", autocompletion=group_names)
    ] = "",
    markdown: Annotated[bool, typer.Option("--markdown", help="Print a Markdown table.")] = False,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """List the algorithms, aggregators, attacks and other choices.

    With GROUP, list the choices of that group with their parameters and sources.
    """
    if markdown and as_json:
        raise UsageError("--markdown and --json exclude each other", "give one")
    if group and group not in groups():
        raise UsageError(f"there is no group {group!r}", schema.nearest(group, groups()))
    if as_json:
        print_json([asdict(one) for one in listed(group)] if group else [_group_json(name) for name in groups()])
    elif markdown:
        print(group_markdown(group) if group else groups_markdown())
    else:
        print(_group_text(group) if group else _groups_text())


def groups() -> tuple[str, ...]:
    """Return the names of the groups, those of every job first."""
    return (*schema.EVERY_JOB, *(name for name in schema.FOLDERS if name not in schema.EVERY_JOB))


@dataclass(frozen=True)
class Parameter:
    """A parameter of a choice.

    Attributes:
        default: None where it is empty or required.
        values: what it may be, in words, with its bounds.
    """

    name: str
    default: Any
    required: bool
    values: str

    def __str__(self) -> str:
        if self.required:
            return f"{self.name} (required)"
        return f"{self.name} = {_as_yaml(self.default)}"


def _as_yaml(value: Any) -> str:
    """Return a default as a spec would say it."""
    match value:
        case None:
            return "null"
        case bool():
            return str(value).lower()
        case float():
            return f"{value:g}"
    return str(value)


@dataclass(frozen=True)
class Listed:
    """A choice of a group, as the tables show it.

    Attributes:
        facts: what is particular to the group by its heading: needs, cost and breakdown of a rule.
        source: the paper, "" for none.
    """

    name: str
    about: str
    is_default: bool
    facts: dict[str, str]
    parameters: tuple[Parameter, ...]
    source: str


def listed(group: str) -> list[Listed]:
    """Return the choices of a group in alphabetical order."""
    return [
        Listed(
            name=name,
            about=conf.get("_doc_", ""),
            is_default=bool(conf.get("_default_")),
            facts=_facts(group, conf),
            parameters=tuple(_parameter(parameter, key, conf) for parameter, key in metadata.keys(conf).items()),
            source=conf.get("_source_", ""),
        )
        for name, conf in registry.table(group).items()
    ]


def _parameter(name: str, key: schema.Key, conf: registry.Conf) -> Parameter:
    required = conf[name] == metadata.MISSING
    return Parameter(name, None if required else conf[name], required, schema.expects(key))


def _facts(group: str, conf: registry.Conf) -> dict[str, str]:
    """Return what readers compare within a group: heading -> text."""
    match group:
        case "aggregator" | "pre_aggregator":
            return {"needs": registry.bound(conf), "breakdown": conf["_breakdown_"], "cost": conf["_cost_"]}
        case "attack":
            own = ", or the attacker's own batches" if "knowledge" in conf else ""
            return {"acts on": _words(conf["_acts_on_"]) + own}
        case "algorithm":
            from kuiper.config.attacked import message

            return {
                "server": "yes" if registry.has_server(conf) else "none",
                "length in": "rounds" if conf.get("_unit_") == "round" else "steps or epochs",
                "uses": ", ".join(conf["_uses_"]) or "nothing more",
                "attacks on": ", ".join(_words(name) for name in conf["_attacks_"]),
                "attacked message": message(conf) or "none",
            }
    return {}


def _words(acts_on: str) -> str:
    return acts_on.replace("_", " ")


def _group_json(group: str) -> dict[str, Any]:
    table = registry.table(group)
    return {"group": group, "default": registry.default(table), "choices": list(table)}


def _groups_text() -> str:
    blocks = []
    for group in groups():
        table = registry.table(group)
        names = ", ".join(f"{name} (default)" if name == registry.default(table) else name for name in table)
        blocks.append(_hanging(group.ljust(max(map(len, groups())) + 2), names))
    return "\n".join([*blocks, "", as_called("`kuiper choices GROUP` shows the parameters of each.")])


def _group_text(group: str) -> str:
    found = listed(group)
    width = max(len(one.name) for one in found) + 2
    return "\n".join(_choice_text(one, width) for one in found)


def _choice_text(choice: Listed, width: int) -> str:
    default = " (default)" if choice.is_default else ""
    lines = [_hanging(f"{choice.name:<{width}}", choice.about + default)]
    facts = [f"{heading} {text}" for heading, text in choice.facts.items()]
    if facts or choice.source:
        lines.append(_hanging(" " * width, "; ".join([*facts, *filter(None, [choice.source])])))
    lines += [_hanging(" " * width, f"  {one}: {one.values}") for one in choice.parameters]
    return "\n".join(lines)


def _hanging(first: str, text: str) -> str:
    """Return the text in lines of 100 letters, all but the first indented as far as it."""
    return textwrap.fill(text, 100, initial_indent=first, subsequent_indent=" " * len(first), break_on_hyphens=False)


def groups_markdown() -> str:
    """Return the table of groups in Markdown."""
    rows = []
    for group in groups():
        table = registry.table(group)
        default = registry.default(table)
        rows.append([f"`{group}`", f"`{default}`" if default else "", " ".join(f"`{name}`" for name in table)])
    return _markdown(["group", "default", "choices"], rows)


def group_markdown(group: str) -> str:
    """Return the table of a group's choices in Markdown; a column that would be empty is left out."""
    columns: dict[str, list[str]] = {}
    found = listed(group)
    for choice in found:
        default = " (default)" if choice.is_default else ""
        row: Mapping[str, str] = {
            "name": f"`{choice.name}`{default}",
            "what it is": choice.about,
            **choice.facts,
            "parameters": "<br>".join(f"`{one}`: {one.values}" for one in choice.parameters),
            "source": choice.source,
        }
        for heading, cell in row.items():
            columns.setdefault(heading, []).append(cell)
    shown = {heading: cells for heading, cells in columns.items() if any(cells)}
    return _markdown(list(shown), zip(*shown.values(), strict=True))


def _markdown(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [headings, ["---"] * len(headings), *([cell.replace("|", "\\|") for cell in row] for row in rows)]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
