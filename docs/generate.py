"""Write the parts of docs/ that repeat what the code says: `python -m docs.generate`.

docs/api.md, choices.md, commands.md and features.md are generated in full. In docs/spec.md, the text between
`<!-- keys of NAME -->` and `<!-- end -->` is replaced with the table of NAME in kuiper/spec/schema.py.
The keys of job_conf get one table per entry of `TOPICS`.
The JSON Schema for editors, kuiper/spec/schema.json, is written too.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from inspect import cleandoc
from pathlib import Path
from typing import Any

import typer
import yaml

from docs import api, features, layers, spec_schema
from kuiper.cli import choice_tables
from kuiper.cli.app import SECTIONS, command
from kuiper.spec import same_meaning, schema

FOLDER = Path(__file__).parent
SCHEMA = FOLDER.parent / "kuiper" / "spec" / "schema.json"
GENERATED = "<!-- Written by `python -m docs.generate`. -->"
TABLE = re.compile(r"(<!-- keys of (\w+) -->\n).*?(?=<!-- end -->)", re.DOTALL)
SAME = re.compile(r"(?<=<!-- same meaning -->\n).*?(?=<!-- end -->)", re.DOTALL)
IMPORTS = re.compile(r"(?<=<!-- imports -->\n).*?(?=<!-- end -->)", re.DOTALL)
COMMON = ("json", "quiet", "verbose", "help")
SHARED = 4
"""An option that at least this many commands have is described once."""
HIDDEN = ("partition.rounding",)
"""Parameters that exist only for stored runs."""
USUAL_ARGUMENTS = ("The job spec. ", "A job name", "Job names")
"""How the help of those arguments begins that the top of the page explains."""
TOPICS = {
    "Nodes and seed": "num_workers num_servers seed data_seed",
    "Length of the run": "steps epochs rounds stop_at patience",
    "Training": "batch_size grad_accumulation clip_grad_norm loss predictions "
    "precision buffers running_buffers unused_parameters",
    "Training data": "partition_among label_noise client_dataset allow_different_data",
    "Byzantine workers": "num_byzantine f byzantine byzantine_data byzantine_timing pre_aggregator",
    "Byzantine servers": "num_byzantine_servers f_servers byzantine_servers server_attack",
    "Evaluation": "eval_interval eval_at_time eval_at_bytes eval_batch_size validation primary_metric scores tracker",
    "Evaluation per client": "client_holdout client_test scored_clients fine_tune_steps fine_tune_lr",
    "Your own code": (
        "train_step local_update server_update server_message server_select peer_update personal_model evaluate "
        "metrics own_samples self_check"
    ),
    "A script in place of training": "script",
    "Saving and loading": "init_from save_model checkpoint_interval",
    "Time and stragglers": "clock quorum deadline compression_cost",
    "Divergence and timeouts": "on_nan on_divergence join_timeout silence",
    "Network": "transport row_dtype security ports",
    "GPUs": "device sample_device tf32 cudnn_benchmark deterministic",
    "Speed and memory": "engine threads loader_workers pool client_state_memory",
}
"""Heading in docs/spec.md -> its keys of job_conf. A key left out goes under "Other keys", and fails a test."""


def pages() -> dict[str, str]:
    """Return name -> text of the pages that are generated, in whole or in part."""
    spec = TABLE.sub(lambda found: found[1] + keys(found[2]), (FOLDER / "spec.md").read_text())
    spec = SAME.sub(lambda _: f"\n{same_meaning_table()}\n\n", spec)
    imports = table(["Package", "Job"], layers.rows())
    architecture = IMPORTS.sub(lambda _: f"\n{imports}\n\n", (FOLDER / "architecture.md").read_text())
    return {
        "api.md": f"{GENERATED}\n\n{api.page()}",
        "architecture.md": architecture,
        "choices.md": choices_page(),
        "commands.md": verbs_page(),
        "spec.md": spec,
    }


def same_meaning_table() -> str:
    """Return the parameters that a choice keeps from the one that it replaces."""

    def quoted(words: str) -> str:
        return ", ".join(f"`{word}`" for word in words.split())

    kinds = {same_meaning.EVERY: "all", "federated": "federated algorithms", "gossip": "gossip algorithms"}
    rows = [
        [f"`{group}`", kinds.get(choices) or quoted(choices), quoted(parameters)]
        for group, entries in same_meaning.SAME_MEANING.items()
        for choices, parameters in entries.items()
    ]
    return table(["Group", "Choices", "Parameters"], rows)


def features_page() -> str:
    """Return the page of which algorithm accepts which feature. It is slow to make, so `pages` leaves it out."""
    common, headings, rows = features.matrix(features.accepted())
    return "\n\n".join([GENERATED, features.HEAD, common, table(headings, rows)]) + "\n"


def choices_page() -> str:
    """Return the page of all groups and their choices."""
    head = """# Choices

Each group is a key of `job_conf`. Set it to a name, as in `aggregator: median`, or add parameters, as in
`aggregator: {multi_krum: {m: 5}}`. `pre_aggregator` takes a list.
`kuiper choices NAME` describes a group or a choice.

In the tables, n is the number of updates that reach the aggregator, d is their length, and f is the number of Byzantine
updates to tolerate. [Aggregators and attacks](robustness.md#attacks) explains "acts on" and "attacks on".
Parameters are shown with their defaults. A default may follow the authors' code or another library instead of the
paper: that of `alie` is ByzFL's. Compare them with the paper that you reproduce.
The values of common parameters are listed below the group's table."""
    index = ", ".join(f"[`{group}`](#{group})" for group in choice_tables.groups())
    tables = [f"## {group}\n\n{choices_table(group)}" for group in choice_tables.groups()]
    return "\n\n".join([GENERATED, head, index, *tables]) + "\n"


def choices_table(group: str) -> str:
    """Return a group's choices in three columns; a column per fact would not fit the page."""
    rows = []
    listed = [_without_hidden(group, one) for one in choice_tables.listed(group)]
    of_fedavg = next((set(map(_parameter, one.parameters)) for one in listed if one.name == "fedavg"), set())
    shared = _shared_values(listed)
    for choice in listed:
        facts = [f"*{label}:* {text}" for label, text in {**choice.facts, "source": choice.source}.items() if text]
        name = f"`{choice.name}`" + (" (default)" if choice.is_default else "")
        own, parameters = list(choice.parameters), []
        if of_fedavg and choice.name != "fedavg" and of_fedavg <= set(map(_parameter, own)):
            own, parameters = [one for one in own if _parameter(one) not in of_fedavg], ["those of `fedavg`"]
        parameters += [f"`{one}`" if shared.get(one.name) == one.values else _parameter(one) for one in own]
        rows.append([name, "<br>".join([choice.about, *facts]), "<br>".join(parameters)])
    common = ["Common parameters:", "\n".join(f"- `{name}`: {values}" for name, values in sorted(shared.items()))]
    return "\n\n".join([table(["Name", "Description", "Parameters"], rows), *(common if shared else [])])


def _without_hidden(group: str, choice: choice_tables.Listed) -> choice_tables.Listed:
    return replace(choice, parameters=tuple(one for one in choice.parameters if f"{group}.{one.name}" not in HIDDEN))


def _shared_values(listed: Sequence[choice_tables.Listed]) -> dict[str, str]:
    """Return the allowed values of the parameters that at least three choices have in common."""
    counts = Counter((one.name, one.values) for choice in listed for one in choice.parameters)
    return dict(pair for pair, count in reversed(counts.most_common()) if count >= 3)


def _parameter(parameter: choice_tables.Parameter) -> str:
    is_obvious = parameter.values == "true or false"  # The default shows that it is a flag.
    return f"`{parameter}`" if is_obvious else f"`{parameter}`: {parameter.values}"


def verbs_page() -> str:
    """Return the page of all verbs with their arguments and options."""
    head = """# Commands

Run a command as `kuiper COMMAND` or `python manager.py COMMAND`.

JOB is a run id, a job name, a spec file or a folder of the logs. A name means its newest run, or all runs of its
study's latest submit, including reused ones.
A spec file means its `job_name`. If several files of the project have submitted that
name, it means the latest submit from this file. If only other files have, `stop` and `clean` refuse it, and other
commands name the file whose run they show. `status`, `logs`, `wait` and `stop` also include other active runs of the
name or file, such as a resumed one. A name wins over a folder. Patterns such as `logs/tiny/seed=*` also find the jobs
of an earlier sweep.

Every command accepts `--json` for [JSON output](record.md#json-output), `-q` for minimal output, `-v` for tracebacks
(and for all details in `plan`, `show` and `choices`) and `-h` for help.
See also the [exit codes](reliability.md#exit-codes)."""
    verbs = command().commands
    counts = Counter(row for one in verbs.values() for row in options(one) if row[0].startswith(("`-", "`[")))
    shared = [row for row, count in counts.items() if count >= SHARED]
    parts = [GENERATED, head, "## Shared options", table(["Option", "Description"], shared)]
    for heading, names in SECTIONS.items():
        parts += [f"## {heading}", *(verb(name, verbs[name], shared) for name in names)]
    return "\n\n".join(parts) + "\n"


def options(command: Any) -> list[tuple[str, str]]:
    """Return the name and description of a command's arguments and options, except those of all commands."""
    parameters = [one for one in command.params if one.name not in (*COMMON, "as_json")]
    records = [one.get_help_record(typer.Context(command)) for one in parameters]
    return [(f"`{_without_type(name)}`", description) for name, description in filter(None, records)]


def _without_type(name: str) -> str:
    """Turn `JOB <str>` into `JOB`, and `JOB <list[str]>` into `JOB...`."""
    if name.startswith("-"):
        return name
    name, _, kind = name.partition(" <")
    return f"{name.removesuffix('...')}..." if kind.startswith("list") else name


def verb(name: str, command: Any, shared: Sequence[tuple[str, str]]) -> str:
    """Return the section of one verb. Its `shared` options and usual arguments are only named."""
    rows = options(command)
    arguments = [row[0].strip("`") for row in rows if not row[0].startswith("`-")]
    parts = [f"### {name}", *[f"`{name} {' '.join(arguments)}`"] * bool(arguments), cleandoc(command.help or "")]
    if own := [row for row in rows if row not in shared and not row[1].startswith(USUAL_ARGUMENTS)]:
        parts.append(table(["Argument or option", "Description"], own))
    if names := [f"`{re.split('[ ,]', row[0].strip('`'))[0]}`" for row in rows if row in shared and "`-" in row[0]]:
        parts.append(f"[Shared options](#shared-options): {', '.join(names)}")
    return "\n\n".join(parts)


def keys(name: str) -> str:
    """Return the reference of one table of keys in schema.py."""
    declared = getattr(schema, name)
    return f"\n{keys_by_topic(declared) if name == 'VALUES' else keys_table(declared)}\n\n"


def keys_by_topic(declared: Mapping[str, schema.Key]) -> str:
    """Return one section per topic of job_conf, and a last one for any keys without a topic."""
    left = dict(declared)
    topics = {topic: {key: left.pop(key) for key in names.split()} for topic, names in TOPICS.items()}
    topics["Other keys"] = left
    return "\n\n".join(f"### {topic}\n\n{keys_table(found)}" for topic, found in topics.items() if found)


def keys_table(declared: Mapping[str, schema.Key]) -> str:
    """Return a table with one row per key."""
    rows = []
    for key, one in declared.items():
        default = "required" if one.required else f"`{written(one.default)}`"
        rows.append(
            [f"`{key}`" + ("" if one.identity else " †"), one.doc, _without_formats(schema.expects(one)), default]
        )
    return table(["Key", "Description", "Allowed values", "Default"], rows)


def _without_formats(allowed: str) -> str:
    """Leave out how to write times, sizes and paths, which spec.md says once."""
    allowed = re.sub(r",? such as [^()]*\(a number alone: \w+\)| and below 30 years", "", allowed)
    return allowed.replace("text without control characters; of variables, only $HOME and $USER", "a path")


def written(value: Any) -> str:
    """Return a value as a spec writes it."""
    return yaml.safe_dump(value, default_flow_style=True).removesuffix("\n...\n").strip()


def table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table."""
    lines = [headings, ["---"] * len(headings), *([cell.replace("|", "\\|") for cell in row] for row in rows)]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


if __name__ == "__main__":
    for page, text in (pages() | {"features.md": features_page()}).items():
        (FOLDER / page).write_text(text)
    SCHEMA.write_text(spec_schema.text())
