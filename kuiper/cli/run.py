"""kuiper run: run one simulation in this process."""

from __future__ import annotations

import gc
import traceback
from typing import Annotated

import typer

from kuiper.cli.options import Arguments, AsJson, Override, QuietRun, SpecFile, Verbose

PYTHON_GC_THRESHOLD = 700


def run(
    path: SpecFile,
    override: Override = [],  # noqa: B006 - Typer copies it
    pdb: Annotated[bool, typer.Option("--pdb", help="Open the debugger at an exception.")] = False,
    as_json: AsJson = False,
    quiet: QuietRun = False,
    verbose: Verbose = False,
    arguments: Arguments = None,
) -> None:
    """Simulate one job in this process, for debugging and profiling.

    The job imports your original files, so breakpoint(), IDE breakpoints and profilers work. It is recorded like any
    other run. Ctrl-C or quitting the debugger stops it.
    """
    from kuiper.cluster.runs.watch import observe
    from kuiper.config.load import load
    from kuiper.display.output import exit_code_of, job_json, note, print_json
    from kuiper.display.progress import progress
    from kuiper.display.summary import job_summary
    from kuiper.errors import KuiperError
    from kuiper.in_process import job as in_process
    from kuiper.in_process.post_mortem import debug, users_error

    spec = load(path, override, simulate=True, arguments=arguments or ())
    for line in () if quiet else spec.notes:
        note(line)
    gc.set_threshold(PYTHON_GC_THRESHOLD)  # the command line collects too rarely for a training loop
    with progress(hidden=quiet or as_json, brief=True) as display:
        job = in_process.stage(spec, display)
    try:
        in_process.run(job, spec.path.parent, quiet)
    except (Exception, SystemExit) as error:
        origin = users_error(error) or error
        if verbose or pdb or not isinstance(origin, KuiperError):
            traceback.print_exception(error if verbose else origin)
        if pdb:
            debug(origin)
    [status] = observe([job], detailed=True)
    if as_json:
        print_json([job_json(job, status)])
    else:
        print("\n".join(job_summary(job, status, quiet)))
    raise typer.Exit(exit_code_of([status]))
