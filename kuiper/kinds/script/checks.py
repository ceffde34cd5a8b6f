"""Checks of a script job on this machine, before anything starts."""

from __future__ import annotations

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
from kuiper.kinds.project import ProjectFiles, project_of
from kuiper.kinds.script.flags import complete_flags, equal_command_problems
from kuiper.kinds.script.sharing import card_problems, fixed_port
from kuiper.kinds.script.sources import Sources
from kuiper.script.command import MASK, project_python, takes_all_cards
from kuiper.script.curve import primary_score
from kuiper.script.patterns import score_names
from kuiper.spec import schema
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec
from kuiper.spec.schema import Problem

_INTERPRETER = re.compile(r"python[\d.]*|bash|sh")
_CONSTANT_CARDS = re.compile(rf"""(?m)^[^#\n]*\b{MASK}(?:["']\s*(?:\]\s*=|,)\s*["'][\d, ]+["']|=["']?\d)""")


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


def card_warnings(spec: Spec, configs: Sequence[Mapping[str, Any]], project: ProjectFiles) -> Iterator[str]:
    """Yield a warning if the script chooses its GPU by a constant, so that all jobs would take the same one."""
    places = ["script.command"] * any(
        re.fullmatch(r"[\d, ]+", config["job"]["command_line"]["variables"].get(MASK, "")) for config in configs
    )
    for name in project.named_by(spec):
        text = (project.root / name).read_text(errors="replace")
        if name.endswith((".py", ".sh")) and MASK in text and (found := _CONSTANT_CARDS.search(text)):
            line = text.count("\n", 0, found.end()) + 1
            places.append(f"{os.path.relpath(project.root / name, spec.path.parent)}:{line}")
    if places and any(config["conf"]["device"] != "cpu" and not takes_all_cards(config) for config in configs):
        yield (
            f"{places[0]} sets {MASK} to a constant, so a job may not use the GPU that kuiper has chosen for it; "
            "remove that, or write `device: cpu`"
        )


def complete(spec: Spec, jobs: Sequence[tuple[Spec, dict[str, Any]]]) -> Iterator[Problem]:
    """Add to each configuration what the script's sources tell, and yield the problems that they show."""
    project, known = project_of(spec), dict[frozenset[str], tuple[Sources, str]]()
    for one, config in jobs:
        names = frozenset(re.findall(r"[A-Za-z_]\w*", str(one.job_conf)))  # Most jobs differ only in numbers.
        if names not in known:
            sources = Sources(project, one, config["job"]["command_line"])
            known[names] = sources, fixed_port(sources)
        sources, port = known[names]
        yield from complete_flags(one, config, sources)
        yield from card_problems(one, config, sources)
        if port and spec.study and not spec.study.parallel:
            config["job"]["fixed_port"] = port
    yield from equal_command_problems(jobs)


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
