"""kuiper retry: run a job again from the beginning."""

from pathlib import Path
from typing import TYPE_CHECKING

from kuiper.cli.options import Allow, AsJson, Follow, JobKey, QuietRun, Verbose
from kuiper.display.output import note
from kuiper.errors import UsageError

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job


def retry(
    job: JobKey,
    follow: Follow = False,
    as_json: AsJson = False,
    quiet: QuietRun = False,
    verbose: Verbose = False,
    allow: Allow = [],  # noqa: B006 - Typer copies it
) -> None:
    """Run a job again from the beginning.

    The new run has the same configuration, hosts and code. To continue from a checkpoint, use `resume`.
    """
    from kuiper.cli.submit import show
    from kuiper.cluster.restart.retry import retry as retry_jobs
    from kuiper.cluster.runs.start import cancelled_by_signals
    from kuiper.config.artifact_manifest import refuse_unneeded
    from kuiper.display.progress import progress

    found = _runs_to_retry(job)
    refuse_unneeded(allow, found[0].project.folder)
    with cancelled_by_signals(), progress(hidden=quiet or as_json, brief=follow) as display:
        if any(one.is_from_artifact for one in found):
            from kuiper.artifact import rerun

            retried = rerun.retry(found, allow, display)
        else:
            retried = retry_jobs(found, display)
    show(retried, follow, as_json, quiet)


def _runs_to_retry(word: str) -> list[Job]:
    """Return the runs of a word, without a reused one whose retry would take the place of another job's newer run."""
    from kuiper.cluster.commands.locate import as_name, is_spec_file, select
    from kuiper.cluster.runs import ledger

    found = ledger.find(key := as_name(word))
    name = select(word).name if is_spec_file(word) else key
    if ("/" in name and Path(name).exists()) or found[0].is_from_artifact:
        return found
    reused = [job for job in found if name not in (job.job_name, job.series, job.run_id)]
    replaced = [job for job in reused if ledger.of_names([job.job_name], job.project)[-1].spec_hash != job.spec_hash]
    for job in replaced:
        note(f"left out: {job.run_id}, which is reused from {job.job_name}; that job has had other settings since")
    if len(replaced) == len(found):
        raise UsageError(f"{word} has no run of its own", "retry a run by its id")
    return [job for job in found if job not in replaced]
