"""kuiper fork: start a new run from a checkpoint of another."""

from typing import Annotated

import typer

from kuiper.cli.options import Arguments, AsJson, Follow, JobKey, Override, QuietRun, Simulate, Verbose


def fork(
    job: JobKey,
    override: Override = [],  # noqa: B006 - Typer copies it
    from_step: Annotated[
        int | None, typer.Option(metavar="N", min=1, help="The step or round of the checkpoint; default: the latest.")
    ] = None,
    simulate: Simulate = False,
    follow: Follow = False,
    as_json: AsJson = False,
    quiet: QuietRun = False,
    verbose: Verbose = False,
    arguments: Arguments = None,
) -> None:
    """Start a new run from a job's checkpoint, with changed settings.

    The new job is called JOB-fork unless you set job_name. It records its parent, which does not change. State that
    belongs to a changed setting starts fresh, and the log names it.
    """
    from kuiper.cli.submit import show
    from kuiper.cluster.commands.locate import as_name
    from kuiper.cluster.restart.fork import fork as fork_job
    from kuiper.cluster.runs.ledger import find
    from kuiper.cluster.runs.start import cancelled_by_signals
    from kuiper.display.progress import progress

    with cancelled_by_signals(), progress(hidden=quiet or as_json, brief=follow) as display:
        forked = fork_job(find(as_name(job)), override, from_step, simulate, display, arguments=arguments or ())
    show(forked, follow, as_json, quiet)
