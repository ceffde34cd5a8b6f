"""The tables of what a spec can choose, read from the yamls of config/groups."""

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from kuiper import registry
from kuiper.config import metadata
from kuiper.display.output import print_json
from kuiper.display.wrapping import say
from kuiper.errors import UsageError
from kuiper.spec import schema

NAME_WIDTH = 16


def print_choices(group: str, markdown: bool, as_json: bool, verbose: bool) -> None:
    """Print all groups, the choices of one group, or the choices with this name."""
    if markdown and as_json:
        raise UsageError("--markdown and --json exclude each other", "give one")
    found = _named(group) if group else {}
    if as_json:
        records = [asdict(one) for some in found.values() for one in some]
        print_json(records or _overview())
    elif markdown:
        print("\n\n".join(map(_choices_markdown, found.values())) or groups_markdown())
    elif group in groups():
        say(_group_text(group, verbose))
    elif group:
        say(*(_choice_text(one, f"{name}: {one.name}") for name, some in found.items() for one in some))
    else:
        say(_groups_text())


def _named(name: str) -> dict[str, list[Listed]]:
    """Return the choices of the group with this name, or else the choices with this name, by group."""
    if name in groups():
        return {name: listed(name)}
    owners = [group for group in groups() if name in registry.table(group)]
    if not owners:
        known = dict.fromkeys([*groups(), *(choice for group in groups() for choice in registry.table(group))])
        raise UsageError(f"there is no group or choice {name!r}", schema.nearest(name, known, page="`kuiper choices`"))
    return {group: [one for one in listed(group) if one.name == name] for group in owners}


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
    if isinstance(value, bool | None):
        return "null" if value is None else str(value).lower()
    return f"{value:g}" if isinstance(value, float) else str(value)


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

    @property
    def summary(self) -> str:
        return self.about + " (default)" * self.is_default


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


def _overview() -> list[dict[str, Any]]:
    """Return each group with its default and its choices."""
    tables = {group: registry.table(group) for group in groups()}
    return [{"group": name, "default": registry.default(one), "choices": list(one)} for name, one in tables.items()]


def _groups_text() -> str:
    lines = [
        f"{one['group']:<{NAME_WIDTH}}  "
        + ", ".join(f"{name} (default)" if name == one["default"] else name for name in one["choices"])
        for one in _overview()
    ]
    return "\n".join([*lines, "", "`kuiper choices NAME` describes a group or a choice."])


def _group_text(group: str, detailed: bool) -> str:
    if detailed:
        return "\n".join(_choice_text(one, one.name) for one in listed(group))
    lines = [f"{one.name:<{NAME_WIDTH}}  {one.summary}" for one in listed(group)]
    return "\n".join([*lines, "`kuiper choices NAME` shows a choice's parameters and source."])


def _choice_text(choice: Listed, heading: str) -> str:
    facts = [f"{name} {text}" for name, text in choice.facts.items()]
    lines = [choice.summary, "; ".join([*facts, *filter(None, [choice.source])])]
    lines += [f"{one}: {one.values}" for one in choice.parameters]
    return "\n".join([heading, *(f"  {line}" for line in lines if line)])


def groups_markdown() -> str:
    """Return the table of groups in Markdown."""
    rows = [
        [f"`{one['group']}`", f"`{one['default']}`" if one["default"] else "", f"`{'` `'.join(one['choices'])}`"]
        for one in _overview()
    ]
    return _markdown(["group", "default", "choices"], rows)


def _choices_markdown(found: Sequence[Listed]) -> str:
    """Return a table of choices in Markdown; a column that would be empty is left out."""
    rows = [
        {
            "name": f"`{choice.name}`" + " (default)" * choice.is_default,
            "what it is": choice.about,
            **choice.facts,
            "parameters": "<br>".join(f"`{one}`: {one.values}" for one in choice.parameters),
            "source": choice.source,
        }
        for choice in found
    ]
    headings = [heading for heading in rows[0] if any(row[heading] for row in rows)]
    return _markdown(headings, ([row[heading] for heading in headings] for row in rows))


def _markdown(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [headings, ["---"] * len(headings), *([cell.replace("|", "\\|") for cell in row] for row in rows)]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
