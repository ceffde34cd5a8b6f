"""kuiper stop: end a job and every process that it left."""

from __future__ import annotations

from typing import Annotated

import typer

from kuiper.cli.options import AsJson, JobKey, Quiet, Verbose, time_given


def stop(
    job: JobKey,
    grace: Annotated[
        float | None,
        typer.Option(
            parser=time_given, metavar="TIME", help="Time between asking a process to end and killing it: 30s, 2m."
        ),
    ] = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """Stop a job and verify that all its processes have exited.

    The command is safe to repeat.
    """
    from kuiper.cluster.runs.ledger import find
    from kuiper.cluster.runs.locks import names_locked
    from kuiper.cluster.stop import stop_all
    from kuiper.display.cells import headline, is_study
    from kuiper.display.output import job_json, print_json

    found = find(job)
    with names_locked({one.lock for one in found}):  # no waiting job is moved meanwhile
        statuses = stop_all(found, grace)
        for one, status in zip(found, statuses, strict=True):
            if any(host_run.address.launcher for host_run in one.host_runs):
                from kuiper.cluster.nodes import sweep_cancelled

                sweep_cancelled(one, status)
    if as_json:
        print_json([job_json(one, status) for one, status in zip(found, statuses, strict=True)])
    elif not quiet and is_study(found):
        print(f"{headline(found, statuses)}; all their processes have exited")
    elif not quiet:
        for one, status in zip(found, statuses, strict=True):
            print(f"{one.job_name} {one.run_id} is {status.state}; all its processes have exited")
