"""kuiper collect: copy a job's results to this machine."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kuiper.cli.options import AsJson, Checkpoints, JobKey, Quiet, Verbose
from kuiper.display.output import fail, note, print_json, short
from kuiper.display.wrapping import say
from kuiper.errors import KuiperError, PartlyDone, UsageError
from kuiper.results.early_end import is_held
from kuiper.results.notes import first_few

if TYPE_CHECKING:
    from kuiper.artifact.archive import Artifact
    from kuiper.cluster.runs.collect import Collected
    from kuiper.cluster.runs.ledger import Job

    Copies = Sequence[tuple[Job, Collected]]


def collect(
    job: JobKey,
    checkpoints: Checkpoints = False,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
    artifact: Annotated[
        Path | None, typer.Option(metavar="FILE.zip", help="Also write an anonymous archive for reviewers.")
    ] = None,
    more: Annotated[
        list[str] | None, typer.Argument(metavar="[JOB]...", help="More jobs or studies for the same archive.")
    ] = None,
) -> None:
    """Copy a job's results and logs from its hosts.

    training_perf, logs and metrics are verified after the copy. It also fetches all files that your code has written.
    The command is safe to repeat. If wandb logged offline, it prints the command that uploads the run.

    --artifact packs the spec, the code and the results. With --checkpoints it also holds models and checkpoints.
    """
    from kuiper.cluster.commands.locate import select
    from kuiper.cluster.runs.collect import collect as collect_job
    from kuiper.cluster.runs.fetch import missing_results
    from kuiper.cluster.runs.watch import observe

    if artifact:
        from kuiper.analysis.setup import anonymous_setup
        from kuiper.artifact.archive import require_writable, write_artifact

        require_writable(artifact)
    elif more:
        raise UsageError(f"{more[0]} is a second job, which needs --artifact", "collect one at a time")
    selections = [select(word) for word in (job, *(more or ()))]
    named = {selection.key: selection.jobs for selection in selections}
    jobs = [one for each in named.values() for one in each]

    copies = [(one, each) for one in jobs for each in collect_job(one)]
    failures = list(dict.fromkeys(each.failure for _, each in copies if each.failure))
    ended = [one for one in jobs if one.final and not failures]
    observed = list(zip(ended, observe(ended), strict=True))
    missing = missing_results(observed, {})
    failures += [f"{one.job_name} has no results: {missing[one.run_id]}" for one in ended if one.run_id in missing]
    if checkpoints:
        failures += _fetch_checkpoints(jobs, copies, quiet)
    held = {one.run_id for one, status in observed if is_held(status.early_end)}
    needed = [one for one in jobs if one.run_id not in held]
    if not (failures or quiet or as_json):
        _say_unevaluated(needed)
    failures += _damaged_results(jobs)

    if artifact and not failures:
        return _show_artifact(write_artifact(named, artifact, checkpoints, anonymous_setup), artifact, as_json, quiet)
    if as_json:
        print_json([_copy_json(one, each) for one, each in copies])
    elif not quiet:
        _show_copies(selections[-1].name, jobs, copies, len(needed))
    if failures:
        remedy = "correct that, then collect again: files that are here stay"
        fail(PartlyDone("\n".join(failures), remedy), as_json)


def _fetch_checkpoints(jobs: Sequence[Job], copies: Copies, quiet: bool) -> list[str]:
    """Fetch the checkpoints of the jobs on other hosts, and count them in `copies`. Return the failures."""
    from kuiper.cluster.runs.fetch import is_remote
    from kuiper.cluster.runs.watch import observe
    from kuiper.cluster.watch.fetch_checkpoints import fetch_checkpoints

    away, written = list(filter(is_remote, jobs)), dict[Path, int]()
    outcomes = fetch_checkpoints(list(zip(away, observe(away, detailed=True), strict=True)), written) if away else []
    for one, each in copies:
        each.include(one, written)
    lacking = [one for one, outcome in zip(away, outcomes, strict=True) if outcome is None]
    lacking += [one for one in jobs if one not in away and not any(one.run_dir.glob("*/checkpoint/*.checkpoint"))]
    if lacking and not quiet:
        names = first_few([one.job_name for one in lacking])
        note(f"there is no complete checkpoint of {names}; a job with `checkpoint_interval` keeps its last ones")
    return [outcome.message for outcome in outcomes if isinstance(outcome, KuiperError)]


def _perf_of(job: Job) -> Path:
    return job.paths.process(job.processes[0].name).training_perf


def _say_unevaluated(jobs: Sequence[Job]) -> None:
    from kuiper.cluster.runs.watch import is_purged, observe

    if lacking := [one for one in jobs if not _perf_of(one).exists()]:
        which = lacking[0].job_name + (f" and {len(lacking) - 1} more jobs" if len(lacking) > 1 else "")
        observe(lacking[:1], detailed=True)
        why = "its files are gone from its host" if is_purged(lacking[0]) else "no evaluation was recorded"
        note(f"there is no training_perf of {which}: {why}; see `kuiper status {lacking[0].run_id}`")


def _damaged_results(jobs: Sequence[Job]) -> Iterator[str]:
    from kuiper.record.perf import load_perf

    for perf in filter(Path.exists, map(_perf_of, jobs)):
        try:
            load_perf(perf)
        except KuiperError as error:
            yield f"{perf}: {error.message}"


def _copy_json(job: Job, copy: Collected) -> dict[str, Any]:
    from kuiper.cluster.watch.dashboards import is_incomplete, unsynced

    return {
        "run_id": job.run_id,
        "host": copy.host,
        "files": [str(path) for path in copy.files],
        "bytes": copy.bytes,
        "failure": copy.failure,
        "wandb_offline_runs": [str(run) for run in unsynced(job)],
        **({"wandb_incomplete": True} if is_incomplete(job) else {}),
    }


def _show_copies(name: str, jobs: Sequence[Job], copies: Copies, count: int) -> None:
    """Print what was copied. `count` is the number of jobs, without those that a search has never started."""
    from kuiper.display.cells import is_study
    from kuiper.display.dashboards import sync_lines

    if is_study(jobs):
        files, size = sum(len(each.files) for _, each in copies), sum(each.bytes for _, each in copies)
        hosts = {each.host for _, each in copies}
        say(f"{name}: {count} jobs, {files} files, {size} bytes from {len(hosts)} hosts")
        say(f"  {short(jobs[0].paths.log_path / name)}")
    else:
        for one, each in copies:
            say(f"{one.job_name} {one.run_id}  {each.host}: {len(each.files)} files, {each.bytes} bytes")
        for one in jobs:
            say(f"  {short(one.run_dir)}")
    for line in sync_lines(jobs):
        (print if line.startswith(" ") else say)(line)  # A command is indented, and stays whole.


def _show_artifact(written: Artifact, path: Path, as_json: bool, quiet: bool) -> None:
    for line in written.warnings:
        note(f"warning: {line}")
    if written.findings:
        note("warning: your own files and settings are copied unchanged, and these lines may identify you:")
        note("\n".join(f"  {line}" for line in written.findings))
    if as_json:
        print_json(asdict(written))
    elif quiet:
        print(path)
    else:
        runs = "1 run" if written.runs == 1 else f"{written.runs} runs"
        say(f"{path}: {runs}, {written.files} files, {written.bytes / 1e6:.2f} MB")
        say(f"  your files: {', '.join(written.included)}")
        if written.left_out:
            say(f"  not included, and needed to repeat the runs: {', '.join(written.left_out)}")
