"""Checks of a script job on this machine, before anything starts."""

import os
import re
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper._base.score.names import BYTES_TO_TARGET, TIME_TO_TARGET, VALIDATION, deciding_target, named_metric
from kuiper.config.script.compose import has_direction, location_of
from kuiper.files.user_paths import expanded
from kuiper.kinds.project import project_of
from kuiper.kinds.script.flags import complete_flags
from kuiper.kinds.script.sharing import card_problems, conflict, fixed_ports, has_cards
from kuiper.kinds.script.sources import COMMAND, Sources
from kuiper.script.command import project_python, takes_all_cards
from kuiper.script.curve import primary_score
from kuiper.script.patterns import score_names
from kuiper.spec import schema
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec
from kuiper.spec.schema import Problem

_INTERPRETER = re.compile(r"python[\d.]*|bash|sh")


def program_of(config: Mapping[str, Any]) -> str:
    """Return the program that a host must have; "" if the job brings it along, or only the host can tell its name."""
    line = config["job"]["command_line"]
    program: str = line["words"][0]
    folder = config["job"]["work"]["folder"]
    if "/" in program and not program.startswith(("/", "$")) and project_python(program, Path(expanded(folder))):
        return os.path.normpath(f"{folder}/{program}")  # An environment is linked, and never copied.
    is_own = program in ("python", "python3") or ("/" in program and not os.path.isabs(program))
    return "" if is_own or "$" in program or "PATH" in line["variables"] else program


def program_problems(spec: Spec, config: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a problem if the command's program, or the file that it gives an interpreter, does not exist."""

    def problem(message: str, remedy: str) -> Problem:
        return Problem(location_of(spec, "script.command"), "job_conf.script.command", message, remedy)

    first, *arguments = config["job"]["command_line"]["words"]
    folder = spec.path.parent
    is_here = all(process["host"] == LOCAL for process in config["processes"]) and not spec.setup_commands
    search_path = os.pathsep.join([os.path.dirname(spec.python_of(LOCAL) or sys.executable), *os.get_exec_path()])
    if is_here and (program := program_of(config)) and not shutil.which(expanded(program), path=search_path):
        remedy = "install it, write its full path, or activate its environment in setup_commands"
        if (folder / program).is_file():
            remedy = f"write `python {program}`" if program.endswith(".py") else f"write `./{program}`"
        yield problem(f"runs {program}, and there is no such program on this machine", remedy)
    is_own_program = "/" in first and not os.path.isabs(first)
    is_interpreted = _INTERPRETER.fullmatch(os.path.basename(first)) and arguments[:1]
    name = first if is_own_program and not is_interpreted else arguments[0] if is_interpreted else "-"
    if name.startswith("-") or "$" in name or (os.path.isabs(name) and not is_here):
        return
    if not (folder / name).exists():
        remedy = f"the command starts in the spec's folder; {schema.nearest(name, sorted(os.listdir(folder))[:200])}"
        yield problem(f"runs {name}, and there is no such file in {folder}", remedy)
    elif name == first and not os.access(folder / name, os.X_OK):
        yield problem(f"runs {name}, which is not executable", f"run `chmod +x {name}`, or name its interpreter")


def complete(spec: Spec, jobs: Sequence[tuple[Spec, dict[str, Any]]]) -> Iterator[Problem]:
    """Add to each configuration what the script's sources tell, and yield the problems that they show."""
    project, known = project_of(spec), dict[frozenset[str], tuple[Sources, str, set[int]]]()
    for one, config in jobs:
        names = frozenset(re.findall(r"[A-Za-z_]\w*", str(one.job_conf)))  # Most jobs differ only in numbers.
        if names not in known:
            sources = Sources(project, one, config["job"]["command_line"])
            known[names] = sources, conflict(one, config, sources), fixed_ports(sources.files)
        sources, reason, ports = known[names]
        yield from complete_flags(one, config, sources)
        yield from card_problems(one, config, sources)
        if reason and spec.study and not spec.study.parallel:
            config["job"]["runs_alone"] = reason
        ports = ports | fixed_ports({COMMAND: config["job"]["command_line"]["shown"]})
        if ports and not (spec.study and (spec.study.parallel or 1) > 1):
            config["job"]["fixed_ports"] = sorted(ports)
        if one.job_conf.get("threads") and takes_all_cards(config) and has_cards(one, config):
            config["job"]["all_cards"] = True  # Otherwise a study, whose jobs get one card, could reuse it.


def is_tuned_for_time(spec: Spec) -> bool:
    """Return True if a study chooses values by the time to a target."""
    tune, search = (spec.study.tune, spec.study.search) if spec.study else (None, None)
    named = named_metric(search.by if search else tune and tune["by"])
    return named is not None and named[0] == TIME_TO_TARGET


def criterion_problems(spec: Spec, configs: Sequence[Mapping[str, Any]]) -> Iterator[Problem]:
    """Yield the reasons why a study cannot choose values by the scores of its scripts."""
    tune, search = (spec.study.tune, spec.study.search) if spec.study else (None, None)
    if not (named := named_metric(search.by if search else tune and tune["by"])):
        return
    (by, lower), path = named, ("study", "search" if search else "tune", "by")
    keys = set(search.space if search else [tune and tune["over"]])
    for conf in (config["conf"] for config in configs if keys & config["job"]["cell"].keys()):
        names, primary = score_names(conf["script"]["scores"]), primary_score(conf)
        reason = remedy = ""
        if by == TIME_TO_TARGET and not deciding_target(conf["stop_at"], primary.name, primary):
            reason, remedy = "and stop_at has no target", f"write `stop_at: {{{primary.name}: VALUE}}`"
        elif by == BYTES_TO_TARGET or by not in (*names, TIME_TO_TARGET):
            reason, remedy = "which no pattern reads", f"add a pattern with {{{by}}} to script.scores"
            if not search and by.startswith(VALIDATION) and by.removeprefix(VALIDATION) in names:
                remedy += f"; `by: {by.removeprefix(VALIDATION)}` would choose on the test set"
        elif by != TIME_TO_TARGET and lower is None and not has_direction(by):
            reason, remedy = "whose direction is not stated", f"write `by: {{{by}: min}}`, or `max`"
        if reason:
            yield Problem(spec.location(*path), ".".join(path), f"is {by!r}, {reason}", remedy)
            return
