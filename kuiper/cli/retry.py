"""kuiper retry: run a job again from the beginning."""

from kuiper.cli.options import Allow, AsJson, Follow, JobKey, QuietRun, Verbose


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
    from kuiper.cluster.commands.locate import as_name
    from kuiper.cluster.restart.retry import retry as retry_jobs
    from kuiper.cluster.runs import ledger
    from kuiper.cluster.runs.start import cancelled_by_signals
    from kuiper.config.artifact_manifest import refuse_unneeded
    from kuiper.display.progress import progress

    found = ledger.find(key := as_name(job))
    refuse_unneeded(allow, found[0].project.folder)
    with cancelled_by_signals(), progress(hidden=quiet or as_json, brief=follow) as display:
        if any(one.is_from_artifact for one in found):
            from kuiper.artifact import rerun

            retried = rerun.retry(found, allow, display)
        else:
            retried = retry_jobs(found, key, display)
    show(retried, follow, as_json, quiet)
