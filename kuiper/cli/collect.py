"""kuiper collect: copy a job's results to this machine."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kuiper.cli.options import AsJson, Checkpoints, JobOrSpec, Quiet, Verbose
from kuiper.display.output import fail, note, print_json, short
from kuiper.errors import KuiperError, PartlyDone, UsageError
from kuiper.results.early_end import is_held
from kuiper.results.notes import first_few

if TYPE_CHECKING:
    from kuiper.artifact.archive import Artifact


def collect(
    job: JobOrSpec,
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

    training_perf, logs and metrics are verified after the copy. The command is safe to repeat. If wandb logged
    offline, it prints the command that uploads the run.

    --artifact packs the spec, the code and the results. With --checkpoints it also holds models and checkpoints.
    """
    from kuiper.cluster.commands.locate import is_spec_file, locate
    from kuiper.cluster.runs.collect import collect as collect_job
    from kuiper.cluster.runs.fetch import is_remote, missing_results
    from kuiper.cluster.runs.ledger import name_of, study_of
    from kuiper.cluster.runs.watch import is_purged, observe
    from kuiper.cluster.watch.dashboards import is_incomplete, unsynced
    from kuiper.cluster.watch.fetch_checkpoints import fetch_checkpoints
    from kuiper.display.cells import is_study
    from kuiper.display.dashboards import sync_lines
    from kuiper.record.perf import load_perf

    if artifact:
        from kuiper.analysis.setup import anonymous_setup
        from kuiper.artifact.archive import require_writable, write_artifact

        require_writable(artifact)
    elif more:
        raise UsageError(f"{more[0]} is a second job, which needs --artifact", "collect one at a time")
    named = {}
    for key in map(name_of, (job, *(more or ()))):
        jobs = locate(key)
        job = study_of(jobs) or jobs[0].job_name if is_spec_file(key) else key
        named[job] = jobs
    jobs = [one for each in named.values() for one in each]
    found = [(one, each) for one in jobs for each in collect_job(one)]
    failures = list(dict.fromkeys(each.failure for _, each in found if each.failure))
    ended = [one for one in jobs if one.final and not failures]
    observed = list(zip(ended, observe(ended), strict=True))
    missing = missing_results(observed, {})
    failures += [f"{one.job_name} has no results: {missing[one.run_id]}" for one in ended if one.run_id in missing]
    if checkpoints and (away := list(filter(is_remote, jobs))):
        written: dict[Path, int] = {}
        outcomes = fetch_checkpoints(list(zip(away, observe(away, detailed=True), strict=True)), written)
        for one, each in found:
            each.include(one, written)
        for one, outcome in zip(away, outcomes, strict=True):
            if isinstance(outcome, KuiperError):
                failures.append(outcome.message)
            elif outcome is None and not quiet:
                note(f"{one.job_name} has no checkpoint that all its processes have")
    unneeded = {one.run_id for one, status in observed if is_held(status.early_end)}
    needed = [one for one in jobs if one.run_id not in unneeded]
    lacking = [one for one in needed if not one.paths.process(one.processes[0].name).training_perf.exists()]
    if lacking and not (failures or quiet or as_json):
        which = lacking[0].job_name + (f" and {len(lacking) - 1} more jobs" if len(lacking) > 1 else "")
        observe(lacking[:1], detailed=True)
        why = "its files are gone from its host" if is_purged(lacking[0]) else "no evaluation was recorded"
        note(f"there is no training_perf of {which}: {why}; see `kuiper status {lacking[0].job_name if more else job}`")
    for one in jobs:
        perf = one.paths.process(one.processes[0].name).training_perf
        try:
            if perf.exists():
                load_perf(perf)
        except KuiperError as error:
            failures.append(f"{perf}: {error.message}")
    if artifact and not failures:
        return _show_artifact(write_artifact(named, artifact, checkpoints, anonymous_setup), artifact, as_json, quiet)
    if as_json:
        print_json(
            [
                {
                    "run_id": one.run_id,
                    "host": each.host,
                    "files": [str(path) for path in each.files],
                    "bytes": each.bytes,
                    "failure": each.failure,
                    **({"left": each.left} if each.left else {}),
                    "wandb_offline_runs": [str(run) for run in unsynced(one)],
                    **({"wandb_incomplete": True} if is_incomplete(one) else {}),
                }
                for one, each in found
            ]
        )
    elif not quiet and is_study(jobs):
        files, size = sum(len(each.files) for _, each in found), sum(each.bytes for _, each in found)
        print(
            f"{job}: {len(needed)} jobs, {files} files, {size} bytes from {len({each.host for _, each in found})} hosts"
        )
        print(f"  {short(jobs[0].paths.log_path / job)}")
    elif not quiet:
        for one, each in found:
            print(f"{one.job_name} {one.run_id}  {each.host}: {len(each.files)} files, {each.bytes} bytes")
        for one in jobs:
            print(f"  {short(one.run_dir)}")
    if not (quiet or as_json) and (left := [f"{each.host}:{path}" for _, each in found for path in each.left]):
        note(f"at most 50 MiB of a job's own files are copied; these stay on their hosts: {first_few(left)}")
    for line in () if quiet or as_json else sync_lines(jobs):
        print(line)
    if failures:
        remedy = "correct that, then collect again: files that are here stay"
        fail(PartlyDone("\n".join(failures), remedy), as_json)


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
        print(f"{path}: {runs}, {written.files} files, {written.bytes / 1e6:.2f} MB")
        print(f"  your files: {', '.join(written.included)}")
        if written.left_out:
            print(f"  not included, and needed to repeat the runs: {', '.join(written.left_out)}")
