"""kuiper stop: end a job and every process that it left."""

from __future__ import annotations


def stop(job: str, grace: float | None = None, as_json: bool = False, quiet: bool = False) -> None:
    """Stop a job or study, and print its final state."""
    from kuiper.cluster.files import names_locked
    from kuiper.cluster.runs.ledger import find
    from kuiper.cluster.runs.stop import stop_all
    from kuiper.display.cells import headline, is_study
    from kuiper.display.output import job_json, print_json

    found = find(job)
    with names_locked({one.lock for one in found}):  # no waiting job is moved meanwhile
        statuses = stop_all(found, grace)
        for one, status in zip(found, statuses, strict=True):
            if any(host_run.address.launcher for host_run in one.host_runs):
                from kuiper.cluster.runs.stop import sweep_cancelled

                sweep_cancelled(one, status)
    if as_json:
        print_json([job_json(one, status) for one, status in zip(found, statuses, strict=True)])
    elif not quiet and is_study(found):
        print(f"{headline(found, statuses)}; all their processes have exited")
    elif not quiet:
        for one, status in zip(found, statuses, strict=True):
            print(f"{one.job_name} {one.run_id} is {status.state}; all its processes have exited")
