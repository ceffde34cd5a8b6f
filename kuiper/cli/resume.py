"""kuiper resume: continue a job that did not reach its end."""

from contextlib import suppress
from dataclasses import replace
from typing import Annotated

import typer

from kuiper.cli.options import (
    Allow,
    Arguments,
    AsJson,
    Checkpoints,
    Follow,
    JobKey,
    Override,
    QuietRun,
    Servers,
    Verbose,
    Workers,
)
from kuiper.display.output import note
from kuiper.errors import SpecError, UsageError


def resume(
    job: JobKey,
    override: Override = [],  # noqa: B006 - Typer copies it
    servers: Servers = None,
    workers: Workers = None,
    accept_loss: Annotated[
        bool, typer.Option("--accept-loss", help="Continue on other hosts even if the state of some nodes is gone.")
    ] = False,
    follow: Follow = False,
    checkpoints: Checkpoints = False,
    as_json: AsJson = False,
    quiet: QuietRun = False,
    verbose: Verbose = False,
    allow: Allow = [],  # noqa: B006
    arguments: Arguments = None,
) -> None:
    """Continue a job from its latest checkpoint.

    The job keeps its run directory. It restarts from the newest checkpoint that all its processes have.

    steps=N, rounds=N or epochs=N trains a finished job or study longer.

    worker_ips=..., ps_ip=... and the host files move it to other hosts, with its checkpoints.
    """
    from kuiper.cli.submit import require_follow, show
    from kuiper.cluster.commands.locate import as_name
    from kuiper.cluster.paths import is_submit_folder
    from kuiper.cluster.prepare.edits import edited_files
    from kuiper.cluster.restart.changes import UNCHANGED, read_changes
    from kuiper.cluster.restart.resume import resume as resume_job
    from kuiper.cluster.restart.stored_spec import setup_of
    from kuiper.cluster.runs.ledger import find, name_of
    from kuiper.cluster.runs.start import cancelled_by_signals
    from kuiper.cluster.runs.watch import observe
    from kuiper.cluster.study.balance import Balancer
    from kuiper.cluster.study.rest import return_to_study
    from kuiper.cluster.study.search.drive import resume_search
    from kuiper.cluster.study.search.state import record_of
    from kuiper.cluster.watch.background import needs_new_watcher
    from kuiper.config.artifact_manifest import refuse_unneeded
    from kuiper.config.load import load
    from kuiper.display.log_warnings import LogWarnings
    from kuiper.display.progress import progress
    from kuiper.kinds.script.flags import resume_words

    require_follow(checkpoints, follow)
    key, override = name_of(as_name(job)), [*override, *(arguments or ())]
    changes, found = read_changes(override), find(key)
    if is_submit_folder(key) and record_of(key, found):
        raise UsageError(f"another file has replaced the search of {job}", f"`kuiper submit {job}` continues it")
    refuse_unneeded(allow, found[0].project.folder)
    files = {name: path for name, path in (("servers", servers), ("workers", workers)) if path}
    changes = replace(changes, host_files=files, accept_loss=accept_loss)
    warnings = {one.run_id: LogWarnings(one).skip() for one in found} if follow else {}
    if changes == UNCHANGED and any(map(needs_new_watcher, found)):
        left = [status for status in observe(found) if status.state.exit_code]
        if left and not any(status.over for status in left):  # Only a watcher restarts a job that is partly alive.
            note(f"{job} has not ended, and its watcher cannot work: starting another")
            return show(found, follow, as_json, quiet, warnings, checkpoints)
    with cancelled_by_signals(), progress(hidden=quiet or as_json, brief=follow) as display:
        if any(one.is_from_artifact for one in found):
            from kuiper.artifact import rerun

            resumed = rerun.resume(found, override, allow, display)
        elif record_of(key, found):
            resumed = resume_search(key, changes != UNCHANGED)
        else:
            if any(one.kind.prints_scores and edited_files(one) for one in found):
                with suppress(SpecError):  # The spec may be complete only with the options of its submit.
                    changes = replace(changes, resume_words=resume_words(load(setup_of(found[0])["path"])))
            resumed = resume_job(found, display, changes)
            if found[0].series and found[0].run_id == key:
                return_to_study(found[0], display)
    if resumed and not quiet and (edited := edited_files(resumed[0])):
        remedy = (
            f"`resume -o` changes its length or hosts, and `kuiper fork {resumed[0].run_id} -o KEY=VALUE` any other"
        )
        but = " apart from script.resume" if changes.resume_words.get(resumed[0].job_name) else ""
        note(
            f"warning: {edited[0]} has changed since {job} was submitted, and the run keeps its earlier settings{but}; "
            + ("`kuiper submit` applies all of them" if resumed[0].kind.prints_scores else remedy)
        )
    Balancer().observe(found)
    show(resumed, follow, as_json, quiet, warnings, checkpoints)
