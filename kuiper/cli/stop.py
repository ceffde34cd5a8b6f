"""kuiper stop: end a job and every process that it left."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from kuiper.display.notices import tell_old_copies
from kuiper.display.output import job_json, print_json
from kuiper.display.wrapping import print_lines
from kuiper.errors import UsageError

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job


def stop(
    job: str | Sequence[str],
    grace: float | None = None,
    as_json: bool = False,
    quiet: bool = False,
    give_up: str | None = None,
) -> None:
    """Stop jobs or studies, and print their final states. Nothing is stopped unless all names are known."""
    from kuiper.cluster.commands.locate import is_spec_file, locate
    from kuiper.cluster.files import names_locked
    from kuiper.cluster.runs.active import runs_to_stop
    from kuiper.cluster.runs.fetch import update_copies
    from kuiper.cluster.runs.ledger import name_of, of_names, project_of, study_of
    from kuiper.cluster.runs.stop import stop_all, sweep_cancelled
    from kuiper.cluster.runs.watch import observe_unfinished
    from kuiper.display.cells import headline, is_study
    from kuiper.display.resuming import resume_lines
    from kuiper.display.stop_progress import telling_waits

    named = []
    for name in dict.fromkeys(map(name_of, [job] if isinstance(job, str) else job)):
        newest = locate(name, destructive=True)
        name = study_of(newest) or newest[0].job_name if is_spec_file(name) else name
        ids = {one.run_id for one in newest}
        of_name = of_names([name], project_of(newest), with_found=bool(newest[0].found))
        earlier = [one for one in of_name if one.run_id not in ids]
        tried = {one.run_id for one in earlier if one.paths.stopped.exists()}
        named.append(runs_to_stop(newest, observe_unfinished(earlier), tried))
    found = list({one.run_dir: one for same in named for one in same}.values())
    with names_locked({one.lock for one in found}):  # no waiting job is moved meanwhile
        if give_up is not None:
            found = _give_up(found, give_up)
        with telling_waits([] if as_json or quiet else found):
            statuses = stop_all(found, grace, deliberate=give_up is None)
        for one, status in zip(found, statuses, strict=True):
            sweep_cancelled(one, status)
    old = update_copies(list(zip(found, statuses, strict=True)))
    tell_old_copies({} if as_json or quiet else old)
    dead = ", ".join(sorted({host for one in found for host in one.given_up}))
    except_on = f", except perhaps on {dead} (given up)" if dead else ""
    if others := sorted({host for one in found if one.found for host in one.found["other_hosts"]}):
        except_on += f", except those on {', '.join(others)}, which end when they notice that the server is gone"
    if as_json:
        print_json([job_json(one, status) for one, status in zip(found, statuses, strict=True)])
    status_of = {one.run_dir: status for one, status in zip(found, statuses, strict=True)}
    for same in () if as_json or quiet else named:
        stopped = [one for one in same if one.run_dir in status_of]
        states = [status_of[one.run_dir] for one in stopped]
        if stopped and is_study(stopped):
            print_lines([f"{headline(stopped, states)}; all their processes have exited{except_on}"])
        else:
            for one, status in zip(stopped, states, strict=True):
                state = f"{status.state} and awaits recovery" if status.awaits_recovery else status.state
                exited = f"all its processes have exited{except_on}"
                print_lines([f"{one.job_name} {one.run_id}{one.from_submitter} is {state}; {exited}"])
        for line in resume_lines(stopped, states):
            print_lines([line])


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
