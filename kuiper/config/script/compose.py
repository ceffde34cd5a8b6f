"""Check and resolve the job_conf of a script job."""

import math
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from kuiper._base.score.names import (
    TRAINING,
    VALIDATION,
    is_maximized,
    is_minimized,
    name_fault,
    named_metric,
    read_target,
)
from kuiper.config import trackers
from kuiper.config.script.command_line import command_line, split_words, variable_digests
from kuiper.config.script.references import FLAGS, REFERENCE, References
from kuiper.config.script.shared_keys import values_under
from kuiper.config.script.split import SPLIT_KEYS, split_entry, values_of
from kuiper.errors import SpecError
from kuiper.results.conditions import NOT_GIVEN, SPLIT
from kuiper.results.script_scores import is_numbered
from kuiper.results.seed_references import PLACEHOLDER, SEED_REFERENCES, find_references
from kuiper.results.variables import COMMAND_VALUES, REFERENCES, VARIABLE, find_variables
from kuiper.results.wandb_run import with_variables
from kuiper.script.command import RANK_VARIABLES, SPLIT_PATH
from kuiper.script.curve import is_accuracy
from kuiper.script.patterns import FIELD, STEP, lines_of, score_names
from kuiper.spec import schema
from kuiper.spec.job import Spec
from kuiper.spec.job_conf import SCRIPT, SCRIPT_VALUES
from kuiper.spec.problems import OVERRIDES, Kind
from kuiper.spec.provision import data_entries
from kuiper.spec.schema import VALUES, Problem
from kuiper.spec.validation import default_of


@dataclass
class ScriptComposition:
    """The result of `compose_script`.

    Attributes:
        conf: the resolved job_conf, as far as the problems allow.
        job: the entries of the `job` section that only a script has.
        shared: the values under each key of the study's training, which a method's script may refer to.
    """

    spec: Spec
    conf: dict[str, Any] = field(default_factory=dict)
    job: dict[str, Any] = field(default_factory=dict)
    shared: dict[str, dict[str, Any]] = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)

    def report(self, key: str, message: str, remedy: str, *_: str, kind: Kind | None = None) -> None:
        self.problems.append(Problem(location_of(self.spec, key), f"job_conf.{key}", message, remedy, kind=kind))

    @contextmanager
    def reporting(self, key: str) -> Iterator[None]:
        """Report a SpecError in a block as a problem of a key."""
        try:
            yield
        except SpecError as error:
            self.report(key, error.message, error.remedy)


def location_of(spec: Spec, key: str) -> str:
    """Return the line of a key such as `script.flags.lr`, whether it is written with dots or in nested mappings."""
    parts = key.split(".")
    paths = (("job_conf", ".".join(parts[:end]), *parts[end:]) for end in range(len(parts), 0, -1))
    return spec.location(*next((path for path in paths if path in spec.document.locations), ("job_conf", *parts)))


def compose_script(spec: Spec) -> ScriptComposition:
    """Return the settings of a script job, with all their problems."""
    made = ScriptComposition(spec)
    _read_values(made)
    script = _read_script(made)
    _refuse_settings_of_training(made)
    if not made.problems:
        _resolve(made, script)
    if not made.problems:
        _check_scores(made)
    if not made.problems:
        _check_metrics(made)
    return made


def _read_values(made: ScriptComposition) -> None:
    """Check the keys beside `script`, and give the others their defaults."""
    written = made.spec.job_conf
    values = {name: default_of(VALUES[name]) for name in SCRIPT_VALUES}
    values["threads"] = values["threads"] if made.spec.cell else None  # A single job gets those of a run by hand.
    for key, value in written.items():
        name, _, below = key.partition(".")
        if name == "stop_at" and below:
            values[name] = {**(values[name] or {}), below: value} if isinstance(values[name], dict | None) else value
        elif key in SCRIPT_VALUES and value is not None:
            values[key] = value
        elif name not in ("script", "tracker") and value is not None:
            _read_other_key(made, key)
    names, options = trackers.split(trackers.with_dotted_keys(written), made.report)
    for name, value in (values | {"tracker": names}).items():
        made.conf[name], wrong = (None, "") if value is None else schema.check(VALUES[name], value)
        if wrong:
            made.report(name, wrong, f"{name}: {VALUES[name].doc}")
    if not made.problems:
        names = made.conf["tracker"] or ()
        made.conf["tracker"] = [
            name for name in dict.fromkeys([names] if isinstance(names, str) else names) if name != "none"
        ]
        if wandb := with_variables(options.get("wandb", {}), os.environ):  # also for the script's own `wandb.init`
            made.job["wandb"] = wandb


def _read_other_key(made: ScriptComposition, key: str) -> None:
    name = key.partition(".")[0]
    as_flag = f"to pass it to the script, write it as script.flags.{key.removeprefix('flags.')}"
    if name in SCRIPT and name not in VALUES:  # `rounds` is a key of both.
        made.report(key, "belongs to the script", f"write it as script.{key}")
    elif name in schema.SPEC:
        made.report(key, "is a key of the top level", f"move it out of job_conf: `{key}: ...`")
    elif made.spec.varied is not None and (
        name in (*VALUES, *schema.GROUPS) or (made.spec.path.parent / "groups" / name).is_dir()
    ):
        made.shared[key] = values_under(key, made.spec.job_conf)
    elif name in (*VALUES, *schema.GROUPS):
        made.report(
            key, "is a setting of kuiper's own training, and this job runs a script", f"{as_flag}; or remove it"
        )
    else:
        made.report(key, "is not a key that kuiper knows", as_flag)


def _read_script(made: ScriptComposition) -> dict[str, Any]:
    """Join `script` and the dotted keys below it, and check their types."""
    written: dict[str, Any] = {}
    flags: dict[str, Any] = {}
    for key, value in sorted(made.spec.job_conf.items(), key=lambda item: item[0].count(".")):
        if key == "script" and not isinstance(value, dict):
            made.report(
                key, f"is {schema.shown(value)}, and must be a mapping", "write `script: {command: python main.py}`"
            )
            return {}
        if key == "script.flags" and isinstance(value, dict):  # They join those within `script`.
            flags |= {str(name): each for name, each in value.items()}
        elif key.partition(".")[0] == "script":
            written |= value if key == "script" else {key.removeprefix("script."): value}
    for name in [name for name in written if str(name).startswith("flags.")]:
        flags[name.removeprefix("flags.")] = written.pop(name)
    for name in written.keys() - SCRIPT.keys():
        remedy = f"{schema.nearest(name, SCRIPT)}; a flag is script.flags.{name}"
        made.report(f"script.{name}", "is not a key of a script", remedy)
    values = {name: _checked(made, name, written.get(name)) for name in SCRIPT}
    # The identity of stored runs lacks the optional keys.
    script = {name: value for name, value in values.items() if value is not None or SCRIPT[name].required}
    script["flags"] = {str(name): value for name, value in script["flags"].items()} | flags
    for name, value in script["flags"].items():
        is_by_label = isinstance(value, dict) and [type(each) for each in value.values()] == [dict]
        if not is_by_label and any(
            isinstance(item, dict | list) for item in (value if isinstance(value, list) else [value])
        ):
            message = f"is {schema.shown(value)}, and must be a value, a list of values or {{AXIS: {{LABEL: VALUE}}}}"
            made.report(FLAGS + name, message, "put it in quotes to pass it as one word; a flag's name may have dots")
    return script


def _checked(made: ScriptComposition, name: str, value: Any) -> Any:
    """Return the value of a key of `script`, or its default if that is missing or wrong."""
    key = SCRIPT[name]
    if value is None:
        if key.required:
            made.report(f"script.{name}", "is missing", f"add `{name}: ...`: {key.doc}")
        return default_of(key)
    if key.kind == "list":
        value = value if isinstance(value, list) else [value]
    if name == "scores" and (unquoted := next((item for item in value if not isinstance(item, str)), None)):
        message = f"has {schema.shown(unquoted)}, which YAML has not read as text"
        made.report("script.scores", message, f'put the pattern in quotes: - "{_as_written(unquoted)}"')
        return default_of(key)
    value, wrong = schema.check(key, value) if name != "flags" or not isinstance(value, dict) else (value, "")
    if wrong:
        made.report(f"script.{name}", wrong, f"{name}: {key.doc}")
    return default_of(key) if wrong else value


def _as_written(value: Any) -> str:
    """Return the text that YAML has read as a mapping: `acc: {top_1}`."""
    if not isinstance(value, dict):
        return str(value)
    return ", ".join(f"{{{key}}}" if item is None else f"{key}: {_as_written(item)}" for key, item in value.items())


def _refuse_settings_of_training(made: ScriptComposition) -> None:
    spec = made.spec
    refused: dict[tuple[str, ...], tuple[Any, str]] = {
        ("on_failure", "tolerate"): (spec.on_failure["tolerate"], "a script ends when one of its processes fails"),
        ("recover", "every"): (spec.recover and spec.recover.every, "a script saves its own checkpoints"),
    }
    for path, (value, reason) in refused.items():
        if value and spec.varied is None:  # In a study of methods, these are for the others.
            made.problems.append(
                Problem(spec.location(*path), ".".join(path), f"is {value:g}, and {reason}", "remove it")
            )
    if spec.smoke_test:
        made.report("script", "cannot be shortened by --smoke", "give the script's own flag: -o script.flags.NAME=2")


def _resolve(made: ScriptComposition, script: Mapping[str, Any]) -> None:
    """Resolve the references in the flags, the globs and the command."""

    asked: list[References] = []

    def references(seed: Any) -> References:
        plain = {name: value for values in made.shared.values() for name, value in values.items()}
        plain |= {name: value for name, value in made.conf.items() if not isinstance(value, dict | list)}
        flags = {FLAGS + name: value for name, value in script["flags"].items()}
        own = {"seed": seed, "job_name": made.spec.job_name.partition("/")[0], SPLIT: f"${{{SPLIT_PATH}}}"}
        asked.append(
            References(plain | flags | own, made.spec.secrets, made.spec.cell.labels if made.spec.cell else {})
        )
        return asked[-1]

    def resolved(seed: Any) -> dict[str, Any]:
        flags, files = {}, []
        for name, value in script["flags"].items():
            with made.reporting(FLAGS + name):
                flags[name] = references(seed).resolve(value)
        with made.reporting("script.files"):
            files = [str(each) for each in references(seed).resolve(script["files"])]
        return {**script, "flags": flags, "files": files}

    made.conf["script"] = resolved(made.conf["seed"])
    if made.problems:
        return
    with made.reporting("script.command"):
        made.job["command_line"] = command_line(
            script["command"], made.conf["script"]["flags"], references(made.conf["seed"])
        )
        if read := [text for text in re.findall(REFERENCE, script["command"]) if VARIABLE.search(text)]:
            made.job[COMMAND_VALUES] = [[str(references(PLACEHOLDER).resolve(text)), text] for text in read]
        has_ranks = made.spec.mode == "cluster" and made.spec.worker_ips
        set_by_kuiper = RANK_VARIABLES if has_ranks else ()  # A single process inherits them.
        if digests := variable_digests(made.job["command_line"], os.environ, [*made.spec.secrets, *set_by_kuiper]):
            made.job["variables"] = digests
    if resume := script.get("resume"):
        with made.reporting("script.resume"):
            made.job["resume_words"] = split_words(resume.strip(), references(made.conf["seed"]))
        if not is_numbered(script["scores"]):
            made.report("script.resume", f"is {resume!r}, and no pattern reads the round", "add {step} to a pattern")
    if found := dict(find_references({"script": resolved(PLACEHOLDER)}, made.conf["seed"])):
        made.job[SEED_REFERENCES] = found
    labels = made.spec.cell.labels if made.spec.cell else {}
    if written := find_variables(made.conf, made.spec.job_conf | {"script": dict(script)}, labels):
        made.job[REFERENCES] = written
    reached = set[str]().union(*(each.reached for each in asked))
    if SPLIT in reached:
        with made.reporting("script.flags"):
            made.job[SPLIT] = split_entry(made.spec)
        reached.update(*values_of(made.shared, SPLIT_KEYS).values())
    if made.spec.varied is not None and not made.problems:
        _check_shared(made, reached)
    for pattern in made.conf["script"]["files"]:
        if pattern.startswith(("/", "~")):
            message = f"has {pattern!r}, which all jobs would share"
            made.report("script.files", message, "let the script write below its folder, and give that relative path")
        for entry in data_entries(made.spec)[0]:
            if f"{os.path.normpath(pattern)}/".startswith(f"{os.path.normpath(entry)}/"):
                message = f"has {pattern!r}, and all jobs share {entry}, so each would read the others' scores"
                made.report("script.files", message, f"remove {entry} from `data`; if it is large, move its old files")


def _check_shared(made: ScriptComposition, reached: set[str]) -> None:
    """Refuse the values that would label a script's row without reaching it, and list the others that it lacks."""
    spec, cell = made.spec, made.spec.cell
    assert cell and cell.method and spec.varied is not None
    made.job[NOT_GIVEN] = sorted({name for values in made.shared.values() for name in values} - reached)
    for key, values in made.shared.items():
        is_override = key in cell.method.settings or spec.location("job_conf", key).startswith(OVERRIDES)
        role = "an axis" if key in spec.varied else "overridden" if is_override and key not in cell.labels else ""
        if role and (unused := min(values.keys() - reached, default="")):
            remedy = f"add `NAME: ${{{unused}}}` to its script.flags"
            remedy += f", or `NAME: {{{key}: {{LABEL: VALUE}}}}` for its own spelling" * (key in spec.varied)
            message = f"is {role}, and the script of {cell.method.name} does not get {unused}"
            made.report(key, message, remedy, kind=Kind.UNUSED)


def _check_scores(made: ScriptComposition) -> None:
    for pattern in made.conf["script"]["scores"]:
        names = [name for name, _, _ in FIELD.findall(pattern)]
        said = f"has {pattern!r}"
        if not names:
            remedy = "write {top_1} or another name where the number stands; a conversion is {top_1*100} or {step+1}"
            made.report("script.scores", f"{said}, which names no number", remedy)
        elif len(lines_of(pattern)) > 2:
            made.report(
                "script.scores", f"{said}, which has more than two lines", "name only the line before the score"
            )
        elif len(set(names)) < len(names):
            made.report(
                "script.scores", f"{said}, which has one name twice", "write {} for a number that is not needed"
            )
        for name in (name for name in names if name != STEP):
            if fault := name_fault(name.removeprefix(VALIDATION if name.startswith(VALIDATION) else TRAINING)):
                remedy = "write {step} for the round" if name in ("round", "epoch") else "choose another name"
                made.report("script.scores", f"{said}, and {fault}", remedy)


def _check_metrics(made: ScriptComposition) -> None:
    """Settle the primary metric, and check that a pattern reads every metric that decides something."""
    conf, names = made.conf, score_names(made.conf["script"]["scores"])
    if conf["primary_metric"] is None and names:
        if names[1:] and "top_1" not in names:
            message = f"is missing, and script.scores reads {', '.join(names)}"
            return made.report("primary_metric", message, "write `primary_metric: NAME` for the one that ranks runs")
        conf["primary_metric"] = "top_1" if "top_1" in names else names[0]
    if conf["script"].get("rounds") and not names:
        made.report("script.rounds", "is set, and no pattern reads a score", "add a pattern to script.scores")
    primary, lower = named_metric(conf["primary_metric"]) or (conf["primary_metric"], None)
    watched = [("primary_metric", primary)] if primary is not None else []
    watched += [("stop_at", name) for name in conf["stop_at"] or ()]
    watched += [("patience", f"{VALIDATION}{primary or 'top_1'}")] if conf["patience"] else []
    for key, name in watched:
        if name not in names:
            remedy = f"add a pattern with {{{name}}} to script.scores" + f", or name {' or '.join(names)}" * bool(names)
            made.report(key, f"needs the metric {schema.shown(name)}, which no pattern reads", remedy)
    for name, target in (conf["stop_at"] or {}).items():
        _check_target(made, name, target, is_directed=has_direction(name) or (name == primary and lower is not None))
    if conf["patience"] and primary and lower is None and not has_direction(primary):
        remedy = f"write `primary_metric: {{{primary}: min}}`, or `max`"
        made.report("patience", "watches the primary metric, whose direction is not stated", remedy)


def _check_target(made: ScriptComposition, name: str, target: Any, is_directed: bool) -> None:
    value, falls = read_target(target)
    if type(value) not in (int, float) or not math.isfinite(value):
        made.report("stop_at", f"gives {schema.shown(target)} for {name}", "write a number: `stop_at: {top_1: 90}`")
    elif is_accuracy(name) and not 1 <= value <= 100:
        made.report("stop_at", f"gives {value:g} for {name}, which is in percent", "write a number from 1 to 100")
    elif falls is None and not is_directed:
        remedy = f"write `stop_at: {{{name}: {{at_most: {value}}}}}`, or `at_least`"
        made.report("stop_at", f"watches {name!r}, whose direction is not stated", remedy)


def has_direction(name: str) -> bool:
    """Return True if the name of a score tells whether lower or higher values are better."""
    return is_minimized(name) or is_maximized(name)
