"""Build a job once on this machine, in a process of its own, to find errors that only building shows."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.agent.protocol import OVERDUE, SETUP_FAILED
from kuiper.cluster.prepare.code import PACKAGE, SPEC, Snapshot, snapshot_of
from kuiper.cluster.prepare.survey import ENDING, after_setup
from kuiper.errors import SpecError
from kuiper.identity.code_digest import NOT_THE_USERS
from kuiper.kinds.training.data_files import location_of
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.schema import InvalidSpec, Problem

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

SECONDS, SOON = 600.0, 60.0
"""Timeouts of a whole build, and of the model alone, for which a submit waits."""
_FIT: dict[str, tuple[list[str], list[Problem]]] = {}
"""Warnings and problems of weights by model, so that the jobs of one command are checked once."""


class BuildFailed(InvalidSpec):
    """The build of a job failed.

    Attributes:
        warnings: warnings of the build.
    """

    def __init__(self, problems: Iterable[Problem], warnings: Sequence[str]) -> None:
        super().__init__(problems)
        self.warnings = warnings


def weights_fit(spec: Spec, config: Mapping[str, Any]) -> list[str]:
    """Check that the weights which a job starts from fit its model, and return warnings.

    Where the model cannot be built on this machine, or not soon, its processes find out at their start.

    Raises:
        BuildFailed: they do not fit.
    """
    weights, conf = config["job"].get("weights"), config["conf"]
    if not weights:
        return []
    key = json.dumps([weights, conf["model"], conf["dataset"], conf["task"]])
    if key not in _FIT:
        warnings: Sequence[str] = ()
        problems: list[Problem] = []
        try:
            warnings = build_once(spec, config, SOON, ["model"])["warnings"]
        except BuildFailed as error:
            problems = [one for one in error.problems if one.key == "job_conf.init_from"]
        except SpecError:
            pass
        _FIT[key] = [line for line in warnings if line.startswith(conf["init_from"])], problems
    found, wrong = _FIT[key]
    if wrong:
        raise BuildFailed(wrong, found)
    return found


def build_once(
    spec: Spec, config: Mapping[str, Any], seconds: float = SECONDS, parts: Sequence[str] = ()
) -> dict[str, Any]:
    """Build the job and use each of its parts once; leaves no files.

    Args:
        config: the resolved configuration.
        seconds: timeout.
        parts: ["model"] to build only that; ["steps"] to estimate `seconds` and `bytes` of a simulation too;
            ["costs"] to include the optimizer in `ms_per_sample`, and to measure `compression_cost`.

    Returns:
        parameters, samples, shape, classes and their unit, smallest_shard, ms_per_sample (of a forward pass on this
        machine's CPU): of the job; warnings: list of lines.

    Raises:
        BuildFailed: lists the failures, each with its key and its line in the spec.
        SpecError: the build did not end in time, or printed no report.
    """
    argv, patience = [sys.executable, "-P", "-m", "kuiper.runtime.trial", *parts], seconds
    if spec.setup_commands and any(process["host"] == LOCAL for process in config["processes"]):
        argv = after_setup(sys.executable, spec.setup_commands, argv, seconds)
        patience += ENDING
    late = SpecError(
        f"building the job took more than {seconds:g} s",
        "look for an endless loop in the data set, the model or your own functions; "
        "a large dataset needs `normalize`, or a first `submit`, which caches its statistics",
    )
    # Other builds only measure, and should not download a loader's data again for that.
    place = _copy_of_code(spec, config) if spec.allow and not parts else nullcontext((None, config))
    try:
        with (
            os.fdopen(os.dup(2), "w") as terminal,  # for progress messages; setup commands would not pass it on
            place as (folder, placed),
        ):
            inherited = [] if spec.setup_commands else [terminal.fileno()]
            argv += [f"progress={number}" for number in inherited]
            done = subprocess.run(
                argv,
                input=json.dumps(placed),
                cwd=folder,
                capture_output=True,
                errors="replace",
                timeout=patience,
                env=_environment(folder),
                pass_fds=inherited,
            )
    except subprocess.TimeoutExpired as error:
        raise late from error
    if done.returncode == OVERDUE:
        raise late
    lines = done.stdout.splitlines()
    try:
        report = json.loads(lines[-1])
    except (ValueError, IndexError) as error:
        last = (done.stderr.strip().splitlines() or [f"exit code {done.returncode}"])[-1]
        remedy = (
            "correct setup_commands"
            if done.returncode == SETUP_FAILED
            else ("it needs torch and everything that the job's processes need; `check` without --build does not")
        )
        raise SpecError(f"the job cannot be built on this machine: {last[:300]}", remedy) from error
    if report["problems"]:
        problems = [
            Problem(location_of(spec, config, one["key"]), f"job_conf.{one['key']}", one["message"], one["remedy"])
            for one in report["problems"]
        ]
        raise BuildFailed(problems, report["warnings"])
    return {**report["job"], "warnings": report["warnings"]}


@contextmanager
def _copy_of_code(spec: Spec, config: Mapping[str, Any]) -> Iterator[tuple[Path | None, Mapping[str, Any]]]:
    """Yield a snapshot of the user's files, and the configuration with which the build makes a work folder of it."""
    with tempfile.TemporaryDirectory(prefix="kuiper-code-", ignore_cleanup_errors=True) as folder:
        contents = snapshot_of(spec).contents
        own = Snapshot({name: data for name, data in contents.items() if not name.startswith(NOT_THE_USERS)})
        code = Path(folder, own.digest)
        own.install_here(code)
        yield code, {**config, "job": {**config["job"], "spec_folder": str(code / SPEC), "trial_folder": folder}}


def _environment(snapshot: Path | None) -> dict[str, str]:
    """Return this process's environment with a snapshot and the package on PYTHONPATH."""
    given = os.environ.get("PYTHONPATH")
    paths = [snapshot, PACKAGE.parent, *(given.split(os.pathsep) if given else ())]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(os.path.abspath(path) for path in paths if path is not None)}
