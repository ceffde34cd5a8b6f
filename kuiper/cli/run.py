"""kuiper run: run one simulation in this process."""

from __future__ import annotations

import gc
import traceback
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from kuiper.cli.options import Arguments, AsJson, Override, QuietRun, Verbose

PYTHON_GC_THRESHOLD = 700


def run(
    path: Annotated[
        Path, typer.Argument(metavar="CONF.YML", help="The job spec; with --from-step, a job, run id or run directory.")
    ],
    override: Override = [],  # noqa: B006 - Typer copies it
    from_step: Annotated[
        int | None, typer.Option(metavar="N", min=0, help="Replay a run from its nearest checkpoint at or before N.")
    ] = None,
    allow: Annotated[
        list[str], typer.Option(metavar="MODULE", help="A module that a replayed run directory may use; repeatable.")
    ] = [],  # noqa: B006
    pdb: Annotated[bool, typer.Option("--pdb", help="Open the debugger at an exception.")] = False,
    as_json: AsJson = False,
    quiet: QuietRun = False,
    verbose: Verbose = False,
    arguments: Arguments = None,
) -> None:
    """Simulate one job in this process, for debugging and profiling.

    The job imports your original files, so breakpoint(), IDE breakpoints and profilers work. It is recorded like any
    other run. Ctrl-C or quitting the debugger stops it.

    With --from-step, an earlier run is replayed instead, and nothing is recorded. Each evaluation's digest is compared
    with the recorded one. The exit code is 100 if one differs.
    """
    from kuiper.api.in_process import job as in_process
    from kuiper.cluster.runs.watch import observe
    from kuiper.config.load import load
    from kuiper.display.output import exit_code_of, job_json, note, print_json
    from kuiper.display.progress import progress
    from kuiper.display.summary import job_summary
    from kuiper.errors import UsageError

    gc.set_threshold(PYTHON_GC_THRESHOLD)  # the command line collects too rarely for a training loop
    if from_step is not None:
        if override or arguments:
            raise UsageError("a replay cannot change settings", f"use `kuiper fork {path} -o KEY=VALUE`")
        raise typer.Exit(_replay(path, from_step, allow, pdb, as_json, quiet, verbose))
    if allow:
        raise UsageError("--allow belongs to --from-step", "list the modules under `allow:` in the spec")
    spec = load(path, override, simulate=True, arguments=arguments or ())
    for line in () if quiet else spec.notes:
        note(line)
    with progress(hidden=quiet or as_json, brief=True) as display:
        job = in_process.stage(spec, display)
    try:
        in_process.run(job, spec.path.parent, quiet)
    except (Exception, SystemExit) as error:
        _examine(error, pdb, verbose)
    [status] = observe([job], detailed=True)
    if as_json:
        print_json([job_json(job, status)])
    else:
        print("\n".join(job_summary(job, status, quiet)))
    raise typer.Exit(exit_code_of([status]))


def _replay(run: Path, step: int, allow: Sequence[str], pdb: bool, as_json: bool, quiet: bool, verbose: bool) -> int:
    from bdb import BdbQuit

    from kuiper.api.in_process.replay import replay
    from kuiper.display.output import note, print_json
    from kuiper.errors import JobFailed, JobStopped, KuiperError

    try:
        result = replay(run, step, allow, (lambda line: None) if quiet or as_json else note)
    except BdbQuit:
        return JobStopped.exit_code
    except (Exception, SystemExit) as error:
        _examine(error, pdb, verbose)
        if isinstance(error, KuiperError):
            raise
        raise JobFailed(f"the replay ended with {error!r}", "add --pdb to examine it") from None
    if as_json:
        print_json(asdict(result))
    else:
        print(result)
        for caveat in result.caveats if result.difference else ():
            print(f"  equal results were not expected: {caveat}")
    return JobFailed.exit_code if result.difference else 0


def _examine(error: BaseException, pdb: bool, verbose: bool) -> None:
    """Print the traceback of an exception in a job, and open the debugger if that was asked for."""
    from kuiper.api.in_process.post_mortem import debug, users_error
    from kuiper.errors import KuiperError

    origin = users_error(error) or error
    if verbose or pdb or not isinstance(origin, KuiperError):
        traceback.print_exception(error if verbose else origin)
    if pdb:
        debug(origin)
