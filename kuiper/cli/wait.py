"""kuiper wait: wait until jobs have ended."""

import time
from typing import Annotated

import typer

from kuiper.cli.options import AsJson, Checkpoints, JobKeys, Quiet, Verbose, time_given
from kuiper.display.notices import HostNotices, leave, tell_old_copies, unreached
from kuiper.display.output import exit_code_after, job_json, note, print_json
from kuiper.display.wrapping import say
from kuiper.errors import NotEnded, UsageError

REFRESH = 1.0


def wait(
    jobs: JobKeys,
    timeout: Annotated[
        float | None, typer.Option(parser=time_given, metavar="TIME", help="Exit with 101 after this time: 90s, 2h.")
    ] = None,
    checkpoints: Checkpoints = False,
    recover: Annotated[
        bool, typer.Option("--recover", help="Resume interrupted jobs, and move them away from dead hosts.")
    ] = False,
    spare: Annotated[
        list[str] | None,
        typer.Option(metavar="HOST", help="With --recover: a host to move to, as in a host file; repeatable."),
    ] = None,
    attempts: Annotated[
        int | None, typer.Option(min=0, metavar="N", help="With --recover: recoveries per job; default 5.")
    ] = None,
    give_up_after: Annotated[
        float | None,
        typer.Option(
            parser=time_given, metavar="TIME", help="With --recover: how long a host may be silent; default 10m."
        ),
    ] = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """Wait until jobs have ended.

    The exit code is 0 if all jobs succeeded. Otherwise it is the code of a job that failed, is still running or was
    stopped. After rank 0 has ended, the other processes of a job are awaited for up to 10 seconds. An unreachable host
    is reported and retried.

    Records are fetched from the hosts as they appear. The exit code is 104 if all jobs succeeded but some results
    cannot be fetched. --recover also fetches checkpoints, and never resumes a job that was stopped with `stop`.

    A job whose spec has `recover` needs no --recover. If its background watcher is gone, another one is started.
    """
    from kuiper.cluster.commands.locate import select
    from kuiper.cluster.runs.fetch import update_copies
    from kuiper.cluster.watch.watcher import Watcher
    from kuiper.display.cells import outcome_lines
    from kuiper.display.search import deciding

    if not recover and (spare or attempts is not None or give_up_after is not None):
        raise UsageError("--spare, --attempts and --give-up-after need --recover", "add --recover")
    named = [group for job in jobs for group in select(job).groups()]
    deadline = None if timeout is None else time.monotonic() + timeout
    watcher = Watcher([one for same in named for one in same], tell=note, checkpoints=checkpoints or recover)
    if recover:
        from kuiper.cluster.restart.recover import Recovery

        watcher.recover_with(Recovery(watcher.jobs, spare or (), attempts, give_up_after))
    notices, timed_out = HostNotices(watcher.jobs), False
    try:
        statuses = watcher.refresh()
        while watcher.busy or not all(status.settled for status in statuses):
            notices.tell(unreached(statuses))
            if timed_out := deadline is not None and time.monotonic() > deadline:
                break
            time.sleep(REFRESH)
            statuses = watcher.refresh()
        for host, why in unreached(statuses).items():
            if host not in notices.now:
                note(f"{why}: processes may still run there")
    except KeyboardInterrupt:
        leave(sum(not status.state.final for status in watcher.statuses))
    found = watcher.jobs
    tell_old_copies(update_copies([pair for pair in zip(found, statuses, strict=True) if not pair[1].reached]))
    if as_json:
        print_json([job_json(job, status) for job, status in zip(found, statuses, strict=True)])
    elif not quiet:
        state_of = {job.run_id: status for job, status in zip(found, statuses, strict=True)}
        for same in named:
            say(*outcome_lines(same, [state_of[job.run_id] for job in same]))
    code = exit_code_after(deciding(found, statuses), watcher.failure())
    raise typer.Exit(NotEnded.exit_code if code and timed_out and watcher.is_recovering else code)
