"""kuiper run: run one simulation in this process."""

import gc
import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, redirect_stdout
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kuiper.cli.options import Allow, Arguments, AsJson, Override, QuietRun, Verbose
from kuiper.display.output import exit_code_of, job_json, note, print_json
from kuiper.display.wrapping import say
from kuiper.errors import JobFailed, JobStopped, KuiperError, UsageError
from kuiper.results.early_end import is_held

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job
    from kuiper.spec.job import Spec

PYTHON_GC_THRESHOLD = 700


def run(
    path: Annotated[
        Path,
        typer.Argument(
            metavar="CONF.YML", help="The job spec; with --from-step, a job, study, run id or run directory."
        ),
    ],
    override: Override = [],  # noqa: B006 - Typer copies it
    from_step: Annotated[
        int | None, typer.Option(metavar="N", min=0, help="Replay a run from its nearest checkpoint at or before N.")
    ] = None,
    allow: Allow = [],  # noqa: B006
    pdb: Annotated[bool, typer.Option("--pdb", help="Open the debugger at an exception.")] = False,
    as_json: AsJson = False,
    quiet: QuietRun = False,
    verbose: Verbose = False,
    arguments: Arguments = None,
    until_step: Annotated[
        int | None, typer.Option(metavar="N", min=0, help="End a replay with the last evaluation at or before N.")
    ] = None,
) -> None:
    """Simulate one job in this process, for debugging and profiling.

    The job imports your original files, so breakpoint(), IDE breakpoints and profilers work. It is recorded like any
    other run. Ctrl-C or quitting the debugger stops it.

    With --from-step, an earlier run or each run of a study is replayed instead, and nothing is recorded. Each
    evaluation's digest and scores are compared with the recorded ones. The exit code is 100 if one differs.
    """
    from kuiper.cluster.runs.watch import observe
    from kuiper.config.artifact_manifest import refuse_unneeded
    from kuiper.config.load import load
    from kuiper.display.summary import job_summary

    gc.set_threshold(PYTHON_GC_THRESHOLD)  # the command line collects too rarely for a training loop
    if from_step is not None:
        if override or arguments:
            raise UsageError("a replay cannot change settings", f"use `kuiper fork {path} -o KEY=VALUE`")
        if until_step is not None and until_step < from_step:
            raise UsageError(f"--until-step is {until_step}, before --from-step", f"give at least {from_step}")
        raise typer.Exit(_replay(path, from_step, until_step, allow, pdb, as_json, quiet, verbose))
    if until_step is not None:
        raise UsageError("--until-step belongs to --from-step", "add `--from-step 0`, or set the job's length")
    refuse_unneeded(allow, path.parent)
    spec = load(path, override, simulate=True, arguments=arguments or (), allow=allow)
    for line in () if quiet else spec.brief_notes:
        note(line)
    job = _run_script(spec, pdb, as_json, quiet) if spec.is_script else _train(spec, pdb, as_json, quiet, verbose)
    [status] = observe([job], detailed=True)
    if as_json:
        print_json([job_json(job, status)])
    else:
        say(*job_summary(job, status, quiet))
    raise typer.Exit(exit_code_of([status]))


def _train(spec: Spec, pdb: bool, as_json: bool, quiet: bool, verbose: bool) -> Job:
    from kuiper.api.in_process import job as in_process
    from kuiper.config import own_code
    from kuiper.display.progress import progress

    if pdb:  # An import that fails must do so in the job, where the debugger can open.
        own_code.permit(spec, runs_here=False)
    with progress(hidden=quiet or as_json, brief=True) as display:
        job = in_process.stage(spec, display)
    try:
        with _own_output(as_json):
            in_process.run(job, spec.path.parent, quiet, is_command=True)
    except (Exception, SystemExit) as error:
        _examine(error, pdb, verbose)
    return job


def _run_script(spec: Spec, pdb: bool, as_json: bool, quiet: bool) -> Job:
    """Run a script job on this machine, and print its output until it ends. Ctrl-C stops it."""
    from kuiper.cluster.commands.logs import merge_new, readers
    from kuiper.cluster.runs.start import cancelled_by_signals
    from kuiper.cluster.runs.stop import stop_all
    from kuiper.cluster.runs.watch import observe
    from kuiper.cluster.submit import submit
    from kuiper.display.progress import progress

    if spec.study:
        remedy = "choose one job, for example with `-o study=null`; `kuiper submit` runs them all"
        raise UsageError(f"{spec.job_name} is a study or has a list of seeds, and `run` takes a single job", remedy)
    if pdb:
        raise UsageError(
            "--pdb cannot enter a script", "run the command that `kuiper check` prints under `python -m pdb`"
        )
    with cancelled_by_signals():
        with progress(hidden=quiet or as_json, brief=True) as display:
            [job] = submit(spec, progress=display)
        logs, is_over = readers(job), False
        try:
            while not is_over:
                time.sleep(0.1)
                is_over = observe([job])[0].over
                for line in () if quiet else merge_new(logs, whole=is_over):
                    with _own_output(as_json):
                        print(line.text, flush=True)
        except KeyboardInterrupt, SystemExit:
            stop_all([job])
    return job


def _replay(
    run: Path, step: int, until: int | None, allow: Sequence[str], pdb: bool, as_json: bool, quiet: bool, verbose: bool
) -> int:
    from kuiper._base.user_code import is_debugger_quit
    from kuiper.api.in_process.replay import jobs_of, replay

    jobs = jobs_of(run)
    try:
        if len(jobs) > 1:
            return _replay_study(jobs, step, until, allow, as_json)
        tell = (lambda line: None) if quiet or as_json else note
        with _own_output(as_json):
            result = replay(next(iter(jobs), run), step, allow, tell, until)
    except (Exception, SystemExit) as error:
        if is_debugger_quit(error):
            return JobStopped.exit_code
        _examine(error, pdb, verbose)
        if isinstance(error, KuiperError):
            raise
        raise JobFailed(f"the replay ended with {error!r}", "add --pdb to examine it") from None
    if as_json:
        print_json(asdict(result))
    else:
        say(result, *result.details(), sep="\n  ")
    return JobFailed.exit_code if result.difference or result.edited else 0


def _replay_study(jobs: Sequence[Job], step: int, until: int | None, allow: Sequence[str], as_json: bool) -> int:
    """Replay the runs that have trained, one after the other, and print a verdict for each."""
    from kuiper.api.in_process.replay import WALL_CLOCK, refuse_untrusted, replay
    from kuiper.cluster.runs.ledger import config_of
    from kuiper.cluster.runs.run_state import RunState

    for job in (job for job in jobs if job.is_from_artifact):  # before any run has taken its time
        refuse_untrusted(config_of(job)["conf"], allow, is_artifact=True)
    results, verdicts = [], Counter[str]()
    for job in jobs:
        evaluated = [event["step"] for event in RunState(job.run_dir, job).events("evaluation")]
        if not evaluated and is_held((job.final or {}).get("early_end")):
            verdicts["not needed by the search"] += 1
            continue
        verdict, lines = "not compared", ["it recorded no evaluation"]
        if evaluated:  # A search ends some runs early.
            with _own_output(as_json):
                result = replay(job, min(step, evaluated[-1]), allow, until=evaluated[-1] if until is None else until)
            if result.difference and result.scores_agree:
                verdict = "edited" if result.edited else "equal in all scores"
            elif result.difference:
                verdict = "cannot be replayed" if WALL_CLOCK in result.caveats else "different"
            elif result.edited or any(result.equal):  # The initial model alone shows nothing.
                verdict = "edited" if result.edited else "identical"
            lines = [str(result), *result.details()]
            results.append({"job_name": job.job_name, **asdict(result)})
        verdicts[verdict] += 1
        if not as_json:
            say(f"{job.job_name}: {verdict}", *lines, sep="\n  ")
    if as_json:
        print_json(results)
    else:
        say(f"{len(jobs)} runs: {', '.join(f'{count} {verdict}' for verdict, count in verdicts.items())}")
    return JobFailed.exit_code if any(each["difference"] or each["edited"] for each in results) else 0


def _own_output(as_json: bool) -> AbstractContextManager[object]:
    """With --json, send what the user's code prints to standard error."""
    return redirect_stdout(sys.stderr) if as_json else nullcontext()


def _examine(error: BaseException, pdb: bool, verbose: bool) -> None:
    """Print the traceback of an exception in a job, and open the debugger if that was asked for."""
    from kuiper.api.in_process.post_mortem import debug, users_error

    origin = users_error(error) or error
    if verbose or pdb or not isinstance(origin, KuiperError):
        traceback.print_exception(error if verbose else origin)
    if pdb:
        debug(origin)
