"""kuiper submit: start a job, and follow it if asked to."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import MappingProxyType
from typing import TYPE_CHECKING, Annotated

import typer

from kuiper.cli.options import (
    AcceptCode,
    Allow,
    Arguments,
    AsJson,
    Axes,
    Checkpoints,
    Follow,
    Multirun,
    Override,
    QuietRun,
    Servers,
    Simulate,
    SpecFile,
    Verbose,
    Workers,
)
from kuiper.display.called import program
from kuiper.display.notices import leave
from kuiper.display.once import Told
from kuiper.display.output import console, exit_code_after, job_json, note, print_json, short
from kuiper.display.wrapping import say
from kuiper.errors import UsageError
from kuiper.results.early_end import is_held
from kuiper.results.notes import Note

if TYPE_CHECKING:
    from kuiper.cli.reused import Remaining
    from kuiper.cluster.runs.ledger import Job
    from kuiper.cluster.watch.watcher import Watcher
    from kuiper.display.log_warnings import LogWarnings
    from kuiper.results.wandb_trial import Trial
    from kuiper.spec.job import Spec


def submit(
    path: SpecFile,
    override: Override = [],  # noqa: B006 - Typer copies it
    axes: Axes = [],  # noqa: B006
    servers: Servers = None,
    workers: Workers = None,
    simulate: Simulate = False,
    follow: Follow = False,
    checkpoints: Checkpoints = False,
    detach: Annotated[bool, typer.Option("--detach", help="Return once the job has started (the default).")] = False,
    smoke: Annotated[bool, typer.Option("--smoke", help="Run only two steps or rounds.")] = False,
    needed: Annotated[
        bool, typer.Option("--needed", help="Skip if an identical run has already succeeded. Studies always skip.")
    ] = False,
    accept_code: AcceptCode = False,
    skip_unreachable: Annotated[
        bool, typer.Option("--skip-unreachable", help="Leave out the hosts in worker_ips that do not answer.")
    ] = False,
    as_json: AsJson = False,
    quiet: QuietRun = False,
    verbose: Verbose = False,
    arguments: Arguments = None,
    multirun: Multirun = False,
    allow: Allow = [],  # noqa: B006
) -> None:
    """Start a job, or the unfinished jobs of a study.

    Jobs keep running after this terminal closes. Ctrl-C cancels them during start-up; after that it only detaches.

    --follow shows a progress bar on a terminal. In a file or pipe it prints the first and last evaluation, and at most
    one every 30 seconds in between.
    """
    from kuiper.cli.reused import Remaining, remaining_work, tell_missing_runs
    from kuiper.cluster.study.reuse import has_edited_scores
    from kuiper.config.artifact_manifest import refuse_unneeded
    from kuiper.config.load import load

    if follow and detach:
        raise UsageError("--follow and --detach exclude each other", "give one; --detach is the default")
    require_follow(checkpoints, follow)
    refuse_unneeded(allow, path.parent)
    spec = load(path, override, simulate, servers, workers, axes, arguments or (), multirun, allow=allow)
    for line in () if quiet else spec.brief_notes:
        note(line)
    spec, trial = _join_sweep(_adjusted(spec, skip_unreachable, smoke), detach)
    follow = follow or trial is not None  # The sweep's agent starts its next trial when this command ends.
    work = Remaining(spec, {})
    if (needed or accept_code or spec.study or has_edited_scores(spec)) and not _is_search(spec):
        work = remaining_work(spec, accept_code, as_json, quiet, trial)
    told = Told()
    jobs = _start(work, trial, accept_code, told, as_json=as_json, quiet=quiet, follow=follow)
    tell_missing_runs(spec)
    if _is_search(spec) and not (quiet or as_json):
        _describe_search(spec, jobs, follow)
    with _reporting_to(trial, work.spec, jobs):
        show(jobs, follow, as_json, quiet, checkpoints=checkpoints, told=told)


def _adjusted(spec: Spec, skip_unreachable: bool, smoke: bool) -> Spec:
    """Apply the options that change the spec after it has been read."""
    if skip_unreachable:
        from kuiper.cluster.restart.move import without_silent_workers

        spec = without_silent_workers(spec, lambda line, host="": note(line))
    return spec.smoke() if smoke else spec


def _join_sweep(spec: Spec, detach: bool) -> tuple[Spec, Trial | None]:
    """Return the trial of the wandb sweep that runs this command, if any, and the spec under a name that is free."""
    from kuiper.cluster.watch.trial_guard import await_cancelled
    from kuiper.results.wandb_trial import Trial

    trial = None if spec.smoke_test else Trial.current()
    if trial and detach:
        note("warning: with --detach, the sweep cannot stop this trial and gets no mean over seeds")
    if not trial or detach:
        return spec, None
    from kuiper.api.sweep import with_free_name

    spec = with_free_name(spec, trial)
    await_cancelled(spec, trial)
    return spec, trial


def _is_search(spec: Spec) -> bool:
    return bool(spec.study and spec.study.search and not spec.smoke_test)


def _start(
    work: Remaining,
    trial: Trial | None,
    accept_code: bool,
    told: Told,
    *,
    as_json: bool,
    quiet: bool,
    follow: bool,
) -> list[Job]:
    """Start or continue the remaining jobs, and show the progress. Ctrl-C cancels them meanwhile."""
    from kuiper.cluster.runs.start import cancelled_by_signals
    from kuiper.cluster.runs.submits import record_submit
    from kuiper.cluster.study.rest import submit_rest
    from kuiper.cluster.study.search.submit import submit_search
    from kuiper.cluster.watch.trial_guard import guarded
    from kuiper.display.progress import progress

    spec = work.spec
    with guarded(spec, trial), cancelled_by_signals(), progress(hidden=quiet or as_json, brief=follow) as display:

        def shown(line: str | Note, host: str = "") -> None:
            if host or quiet or as_json or told.new([line]):  # What is hidden does not count as told.
                display(line, host)

        try:
            if _is_search(spec):
                jobs = submit_search(spec, shown, accept_code)
            else:
                jobs = submit_rest(spec, work.found, work.reused, shown)
        except KeyboardInterrupt:
            note("the submit was cancelled")
            raise
    record_submit(spec, jobs)
    return jobs


def _describe_search(spec: Spec, jobs: Sequence[Job], follow: bool) -> None:
    if all(job.series != spec.job_name for job in jobs):
        _show_reused_search(spec.job_name, jobs)
    if not (follow or spec.recover):
        note(f"a search moves on only while it is watched: `{program()} wait {spec.job_name}`")


@contextmanager
def _reporting_to(trial: Trial | None, spec: Spec, jobs: Sequence[Job]) -> Iterator[None]:
    """Give a sweep's trial the score of the jobs that a block follows. The block ends with `typer.Exit`."""
    if trial is None:
        yield
        return
    from kuiper.api.sweep import as_trial
    from kuiper.cluster.runs.states import State

    with as_trial(spec, jobs, trial):
        try:
            yield
        except typer.Exit as end:
            code = end.exit_code
    raise typer.Exit(0 if code == State.STOPPED.exit_code else code)  # The agent gives up after a few failures.


def _show_reused_search(name: str, jobs: Sequence[Job]) -> None:
    """Print the result of a search whose runs all belong to other jobs, and exit with its code if it has ended."""
    from kuiper.cluster.runs.watch import observe
    from kuiper.cluster.study.search.state import state_of
    from kuiper.display.search import overall_state, search_summary

    if (state := state_of(name, jobs, observe(jobs))) and not state.waiting:
        say(*search_summary(state))
        raise typer.Exit(overall_state(state).exit_code or 0)


def require_follow(checkpoints: bool, follow: bool) -> None:
    """Refuse --checkpoints without --follow."""
    if checkpoints and not follow:
        raise UsageError("--checkpoints needs --follow", "add it, or run `kuiper wait JOB --checkpoints` later")


def show(
    jobs: Sequence[Job],
    follow: bool,
    as_json: bool,
    quiet: bool,
    warnings: Mapping[str, LogWarnings] = MappingProxyType({}),
    checkpoints: bool = False,
    told: Told | None = None,
) -> None:
    """Print the jobs that were started. With `follow`, follow them one after the other, then exit with their code.

    Args:
        warnings: by run id, of jobs that already have logs.
        checkpoints: fetch them while following.
        told: the topics that the command has shown already.
    """
    from kuiper.cluster.runs.watch import observe
    from kuiper.cluster.watch.background import start_watcher
    from kuiper.cluster.watch.dashboards import forecast
    from kuiper.cluster.watch.watcher import Watcher
    from kuiper.display.cells import is_study
    from kuiper.display.search import deciding

    told = Told() if told is None else told
    start_watcher(jobs)
    wandb = forecast(jobs[0])
    url = wandb.url(jobs[0]) if len(jobs) == 1 else wandb.project_url
    if wandb.advice and not (quiet or as_json):
        note(wandb.advice)
    if url and follow and not (quiet or as_json):
        note(f"wandb: {url}")
    detached, watchers = False, []
    try:
        if follow and is_study(jobs):
            watchers = [Watcher(jobs, tell=note, checkpoints=checkpoints)]
            _follow_study(watchers[0], as_json, quiet, told)
        elif follow:
            watchers = [Watcher([job], detailed=True, checkpoints=checkpoints) for job in jobs]
            _follow(watchers, as_json, quiet, warnings, told)
    except KeyboardInterrupt:
        detached = True
    statuses = observe(jobs, detailed=True) if follow or as_json else []
    if as_json:
        urls = [{"wandb_url": wandb.url(job)} if url else {} for job in jobs]
        print_json([job_json(job, status) | more for job, status, more in zip(jobs, statuses, urls, strict=True)])
    elif not follow or detached:
        _say_submitted(jobs, quiet, url)
    if detached:
        leave(sum(not status.over for status in statuses))
    if follow:
        failure = next(filter(None, (watcher.failure() for watcher in watchers)), None)
        raise typer.Exit(exit_code_after(deciding(jobs, statuses), failure))


def _follow(
    watchers: Sequence[Watcher],
    as_json: bool,
    quiet: bool,
    warnings: Mapping[str, LogWarnings],
    told: Told,
) -> None:
    """Follow the jobs in turn."""
    from kuiper.display.follow import follow, view
    from kuiper.display.summary import job_summary

    for watcher in watchers:
        job = watcher.jobs[0]
        if len(watchers) > 1 and not quiet:
            note(f"{job.job_name}:")
        status = follow(job, view(quiet), warnings.get(job.run_id), watcher, told)
        if not as_json:
            say(*job_summary(job, status, quiet, None if quiet else told))


def _follow_study(watcher: Watcher, as_json: bool, quiet: bool, told: Told) -> None:
    """Follow the cells of a study."""
    from kuiper.cluster.runs.ledger import find, project_of
    from kuiper.cluster.runs.submits import selecting
    from kuiper.cluster.runs.watch import observe
    from kuiper.display.cells import watch
    from kuiper.display.summary import study_summary

    jobs = watcher.jobs
    watch(watcher, console(stderr=True, quiet=quiet), transient=True, told=told)
    if not as_json:
        key = "" if jobs[0].smoke else selecting(jobs)[0]
        whole = find(key, project_of(jobs)) if key else jobs  # with those that had succeeded
        say(*([job.run_id for job in jobs] if quiet else study_summary(whole, observe(whole), told)))


def _say_submitted(jobs: Sequence[Job], quiet: bool, wandb_url: str) -> None:
    from kuiper.cluster.commands.locate import word_for
    from kuiper.cluster.runs.ledger import study_of

    if quiet:
        print("\n".join(job.run_id for job in jobs))
        return
    if name := study_of(jobs) if jobs[1:] else "":
        started = [job for job in jobs if not is_held((job.final or {}).get("early_end"))] or jobs
        say(f"{name}: {len(started)} jobs submitted", short(jobs[0].paths.log_path / name))
    else:
        say(*(f"{job.job_name}  {job.run_id}\n{short(job.run_dir)}" for job in jobs))
    if wandb_url:
        print(f"wandb: {wandb_url}")
    word = word_for(jobs)
    for command in f"status {word} -w", f"logs {word} -f", f"stop {word}":
        print(f"  {program()} {command}")
