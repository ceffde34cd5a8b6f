"""kuiper stop: end a job and every process that it left."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from kuiper.cli.options import AsJson, JobKeys, Quiet, Verbose, time_given
from kuiper.display.notices import tell_old_copies
from kuiper.display.output import job_json, print_json
from kuiper.display.wrapping import say
from kuiper.errors import UsageError

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job
    from kuiper.cluster.runs.states import JobStatus
    from kuiper.cluster.runs.watch import Seen


def stop(
    job: JobKeys,
    grace: Annotated[
        float | None,
        typer.Option(
            parser=time_given, metavar="TIME", help="Time between asking a process to end and killing it: 30s, 2m."
        ),
    ] = None,
    give_up: Annotated[
        str | None, typer.Option(metavar="HOST", help="Count this host as dead, and stop only the jobs that use it.")
    ] = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """Stop jobs and verify that all their processes have exited.

    The command is safe to repeat.
    """
    from kuiper.cluster.commands.locate import select
    from kuiper.cluster.runs.fetch import update_copies

    selections = [select(word, "stop") for word in dict.fromkeys(job)]
    named = [group for selection in {each.key: each for each in selections}.values() for group in selection.groups()]
    jobs = list({one.run_dir: one for same in named for one in same}.values())
    is_silent = as_json or quiet
    stopped = _stop_all(jobs, grace, give_up, is_silent)
    old = update_copies(stopped)
    if as_json:
        print_json([job_json(one, status) for one, status in stopped])
    if not is_silent:
        tell_old_copies(old)
        status_of = {one.run_dir: status for one, status in stopped}
        exceptions = _exceptions([one for one, _ in stopped])
        for same in named:
            own = [one for one in same if one.run_dir in status_of]
            say(*_outcome(own, [status_of[one.run_dir] for one in own], exceptions))


def _stop_all(jobs: list[Job], grace: float | None, give_up: str | None, is_silent: bool) -> list[Seen]:
    """Stop jobs, or with `give_up` those that use that host. Return them with their final statuses."""
    from kuiper.cluster.files import names_locked
    from kuiper.cluster.runs.stop import stop_all, sweep_cancelled
    from kuiper.display.stop_progress import telling_waits

    with names_locked({one.lock for one in jobs}):  # no waiting job is moved meanwhile
        if give_up is not None:
            jobs = _give_up(jobs, give_up)
        with telling_waits([] if is_silent else jobs):
            statuses = stop_all(jobs, grace, deliberate=give_up is None)
        stopped = list(zip(jobs, statuses, strict=True))
        for one, status in stopped:
            sweep_cancelled(one, status)
    return stopped


def _exceptions(jobs: Sequence[Job]) -> str:
    """Return the end of a sentence that names the hosts on which processes may be left."""
    text = ""
    if dead := sorted({host for one in jobs for host in one.given_up}):
        text += f", except perhaps on {', '.join(dead)} (given up)"
    if others := sorted({host for one in jobs if one.found for host in one.found["other_hosts"]}):
        text += f", except those on {', '.join(others)}, which end when they notice that the server is gone"
    return text


def _outcome(jobs: Sequence[Job], statuses: Sequence[JobStatus], exceptions: str) -> Iterator[str]:
    """Yield the final state of a job or study, and how to continue it."""
    from kuiper.display.cells import headline, is_study
    from kuiper.display.resuming import resume_lines

    if is_study(jobs):
        yield f"{headline(jobs, statuses)}; all their processes have exited{exceptions}"
    else:
        for one, status in zip(jobs, statuses, strict=True):
            state = f"{status.state} and awaits recovery" if status.awaits_recovery else status.state
            exited = f"all its processes have exited{exceptions}"
            yield f"{one.job_name} {one.run_id}{one.from_submitter} is {state}; {exited}"
    yield from resume_lines(jobs, statuses)


def _give_up(jobs: list[Job], host: str) -> list[Job]:
    """Give up on a host unless it answers, and return the jobs that use it."""
    from kuiper.cluster.runs.stop import end_old_processes, give_up

    hosts = {run.address.host for job in jobs for run in filter(job.folders, job.host_runs) if not run.address.launcher}
    if host not in hosts:
        remedy = f"name one of {', '.join(sorted(hosts))}" if hosts else "its scheduler replaces lost nodes"
        raise UsageError(f"--give-up is {host!r}, which is no host of {jobs[0].lock}", remedy)
    affected = give_up(jobs, host)
    end_old_processes(affected)
    return affected
