"""A job that runs a user's command.

Commands such as `status` import this module too, so the methods import what only a submit needs.
"""

import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.errors import JobFailed
from kuiper.kinds.base import JobKind, Rows
from kuiper.spec.hostnames import LOCAL

if TYPE_CHECKING:
    from kuiper.agent.protocol import Order
    from kuiper.spec.job import Spec
    from kuiper.spec.placement import PlacedProcess
    from kuiper.spec.problems import Problem

_START = "kuiper/script/start.py"


class ScriptJob(JobKind):
    """A job with `job_conf.script`. Its processes run `kuiper.script`, which starts the command."""

    has_settings = has_checkpoints = records_lookups = announces_start = False
    prints_scores = True
    is_collective = True
    needs_certificates = False

    @property
    def inputs(self) -> dict[str, dict[str, Any]]:
        from kuiper.work.folder import data_sources

        return data_sources(self.config)

    @property
    def program(self) -> str:
        from kuiper.kinds.script.checks import program_of

        return program_of(self.config)

    def cards(self, there: int) -> int | None:
        from kuiper.script.command import takes_all_cards

        return there if takes_all_cards(self.config) else int(self.conf["script"].get("gpus", 1))

    def python(self, spec: Spec) -> str | None:
        from kuiper.script.command import active_python, project_python

        return project_python(self.config["job"]["command_line"]["words"][0], spec.path.parent) or active_python()

    @property
    def effective_conf(self) -> Mapping[str, Any]:
        return {**self.conf, "script": self.conf["script"] | {"flags": None}}  # They are in the command line.

    def is_decided_by_time(self, spec: Spec) -> bool:
        from kuiper.kinds.script.checks import is_tuned_for_time

        return is_tuned_for_time(spec)

    @property
    def other_settings(self) -> Mapping[str, str]:
        cell, command = self.config["job"]["cell"], self.conf["script"]["command"]
        return {key: label for key, label in cell.items() if key != "seed" and f"${{{key}}}" in command}

    def listens(self, process: PlacedProcess) -> bool:
        return process.rank == 0

    def command(self, process: PlacedProcess, code: str, run_dir: Path) -> list[str]:
        return [process.python, f"{code}/{_START}", str(run_dir), str(process.rank)]

    def variables(self, process: PlacedProcess, code: str, python: str) -> dict[str, str]:
        from kuiper.script.start import AGENT_PYTHON

        return {AGENT_PYTHON: python}

    def order(self, common: Order) -> Order:
        order = common | {"config": dict(self.config), "final_codes": [JobFailed.exit_code]}
        order["warm"] = _START if order.get("series") and len(self.config["processes"]) == 1 else None
        order["default_checkpoints"] = not self.config["job"].get("recover")
        if order.pop("hang_factor", None):  # A script may be silent for long, so only `on_failure.hang` limits that.
            order["hang"] = None
        return order

    @classmethod
    def complete(cls, spec: Spec, jobs: Sequence[tuple[Spec, dict[str, Any]]]) -> Iterable[Problem]:
        from kuiper.kinds.script.checks import complete

        return complete(spec, jobs)

    def problems(self, spec: Spec) -> Iterable[Problem]:
        from kuiper.kinds.script.checks import program_problems

        return program_problems(spec, self.config)

    @classmethod
    def remarks(cls, spec: Spec, jobs: Sequence[tuple[Spec, dict[str, Any]]]) -> list[str]:
        from kuiper.kinds.project import project_of

        reasons = [config["job"]["runs_alone"] for _, config in jobs if "runs_alone" in config["job"]]
        notes = [f"jobs run one at a time, since {each}; `study.parallel: N` overrides that" for each in reasons[:1]]
        return [f"note: {line}" for line in (*project_of(spec).notes, *notes)]

    @classmethod
    def check_criterion(cls, spec: Spec, configs: Sequence[Mapping[str, Any]]) -> None:
        from kuiper.kinds.script.checks import criterion_problems
        from kuiper.spec.schema import InvalidSpec

        if problems := list(criterion_problems(spec, configs)):
            raise InvalidSpec(problems)

    def rows(self, spec: Spec, built: Mapping[str, Any]) -> Rows:
        from kuiper.kinds.project import project_of
        from kuiper.script.command import active_python, project_python, takes_all_cards

        job, project = self.config["job"], project_of(spec)
        rows = [("command", job["command_line"]["shown"]), *self._score_rows()]
        size = sum(project.sizes.values()) / 2**20
        rows.append(("folder", f"a copy of {project.root}: {len(project.sizes):,} files, {size:.1f} MiB"))
        for name in job["work"]["data"]:
            rows.append(("shared", name if (spec.path.parent / name).exists() else f"{name} (it will be created)"))
        is_seeded = "seed_references" in job or "${seed}" in self.conf["script"]["command"]
        rows.append(("seed", f"{self.conf['seed']}{'' if is_seeded else ', which the command does not use'}"))
        rows.append(("threads", str(self.conf["threads"] or "as in your shell")))
        if self.conf["device"] != "cpu" and not spec.launcher:
            count = f"{self.conf['script'].get('gpus', 1)} per process"
            rows.append(("gpus", "all that your shell sees" if takes_all_cards(self.config) else count))
        processes = self.config["processes"]
        if all(each["host"] == LOCAL for each in processes) and not (spec.setup_commands or spec.launcher):
            python = spec.python_of(LOCAL) or active_python() or sys.executable
            chosen = project_python(job["command_line"]["words"][0], spec.path.parent)
            rows.append(("python", chosen or f"{os.path.dirname(python)} comes first on PATH"))
        if recover := job.get("recover"):
            rows.append(("recovery", f"from its own checkpoint, if any; {recover['attempts']} attempts in a row"))
        for rank, process in enumerate(processes):
            where = f"through {next(iter(spec.launcher))}" if spec.launcher else f"on {process['host']}"
            label, prefix = (process["name"], f"rank {rank} ") if processes[1:] else ("runs", "")
            rows.append((label, f"{prefix}{where}, device {process['device']}"))
        return rows

    def _score_rows(self) -> Rows:
        from kuiper._base.score.names import lower_is_better, read_target
        from kuiper.results.script_scores import is_numbered
        from kuiper.script.curve import primary_score
        from kuiper.script.patterns import score_names

        script, primary = self.conf["script"], primary_score(self.conf)
        if not (names := score_names(script["scores"])):
            return [("scores", "none; script.scores reads them from the output")]
        rounds = "by the printed round" if is_numbered(script["scores"]) else "each counting its own rounds"
        rows = [("scores", f"{', '.join(names)}, {rounds}, from {', '.join(['the output', *script['files']])}")]
        rows.append(("primary", f"{primary.name}, {'lower' if primary.lower_is_better else 'higher'} is better"))
        for name, target in (self.conf["stop_at"] or {}).items():
            value, falls = read_target(target)
            falls = lower_is_better(name, primary) if falls is None else falls
            rows.append(("stops at", f"{name} {'<=' if falls else '>='} {value:g}"))
        if patience := self.conf["patience"]:
            rows.append(("stops at", f"no better validation_{primary.name} for {patience} evaluations"))
        return rows
