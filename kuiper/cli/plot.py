"""kuiper plot: draw the leading score against time, over the seeds of each configuration."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from kuiper._base.score import REJECTED, Score
from kuiper.cli.options import AsJson, IncludeDegraded, JobKeys, Quiet, Verbose
from kuiper.display.output import console, fail, note, print_json
from kuiper.errors import JobFailed, JobStopped, KuiperError, NotEnded, PartlyDone, RecordError, UsageError
from kuiper.results.caveats import counted_labels
from kuiper.results.degraded import degraded_text
from kuiper.results.early_end import early_end_text

if TYPE_CHECKING:
    from kuiper.analysis.runs import Run
    from kuiper.analysis.study import Runs
    from kuiper.cluster.runs.ledger import Job
    from kuiper.cluster.runs.states import JobStatus

_WITHOUT_TARGET = ("epsilon", "attack_success_rate", *REJECTED)  # training does not improve them


def plot(
    jobs: JobKeys,
    output: Annotated[
        Path | None,
        typer.Option(
            "--output",
            "-o",
            metavar="FILE",
            help="The image to write: .png, .pdf, .svg or .eps. Default: named after the metric, as in accuracy.png.",
        ),
    ] = None,
    target: Annotated[
        str | None,
        typer.Option(
            metavar="SCORE",
            help="Draw a line at this accuracy (in percent) or metric value, and show the time to reach it.",
        ),
    ] = None,
    x: Annotated[
        str | None,
        typer.Option(
            "--x",
            metavar="AXIS",
            help="The x axis: time (train_clock if all jobs have it), clock, step, round, wall, bytes, epoch or "
            "epsilon. Default: steps, and time unless it is proportional. A numeric setting, such as num_byzantine, "
            "plots the final score against it.",
        ),
    ] = None,
    y: Annotated[
        list[str] | None,
        typer.Option(
            "--y",
            metavar="NUMBER",
            help="Plot this metric instead of the primary one, such as loss, training_loss, validation_top_1 or "
            "attackers_rejected; repeatable, one panel each.",
        ),
    ] = None,
    width: Annotated[
        Literal["column", "page"] | None,
        typer.Option(help="Size the figure for a paper's column (85 mm) or page (171 mm), without a title."),
    ] = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
    include_degraded: IncludeDegraded = False,
    panels: Annotated[
        str | None,
        typer.Option(
            metavar="AXIS",
            help="Draw one panel per value of this setting, such as partition. "
            "Default: attack, if methods are compared under several.",
        ),
    ] = None,
    best_so_far: Annotated[
        bool, typer.Option("--best-so-far", help="Plot each run's best value up to each evaluation.")
    ] = False,
    xlim: Annotated[
        str | None,
        typer.Option(metavar="LOW,HIGH", help="Limits of the axis that --x names; time in seconds, traffic in bytes."),
    ] = None,
    ylim: Annotated[
        str | None,
        typer.Option(
            metavar="LOW,HIGH", help="Limits of the y axis. Either may be empty: '90,' sets only the lower one."
        ),
    ] = None,
    band: Annotated[
        Literal["ci", "std", "range", "none"] | None,
        typer.Option(
            help="The band around a mean: its 95% confidence interval, the standard deviation or range of the seeds, "
            "or none. Default: ci, or range if a curve has two seeds."
        ),
    ] = None,
    worst_over: Annotated[
        str | None,
        typer.Option(metavar="AXIS", help="With a setting as --x, take each seed's worst run over this one: attack."),
    ] = None,
) -> None:
    """Plot learning curves and print a table of results.

    The plot shows the task's primary metric, such as test accuracy or perplexity. Jobs that differ only in their seed
    share one curve: their mean, with a band for their spread.

    Unfinished, stopped, failed, diverged and degraded jobs are marked, and means are over the complete seeds. A job
    without an evaluation is omitted, and the exit code is then 104. JOB can also be a spec, or a training_perf file,
    including one written by Oort or FedScale.
    """
    from kuiper.analysis.curves import average, shared_score
    from kuiper.analysis.figure import X_AXES, as_limits, draw_comparison, is_setting, plot_setting, with_names
    from kuiper.analysis.mismatches import as_caution
    from kuiper.analysis.outcomes import parse_target
    from kuiper.analysis.panels import View
    from kuiper.analysis.plot import check_output
    from kuiper.analysis.runs import load_runs
    from kuiper.analysis.style import Width
    from kuiper.analysis.summary import compare
    from kuiper.analysis.tables import stated_target
    from kuiper.analysis.tuning import load_chosen
    from kuiper.cluster.commands.locate import as_name, locate
    from kuiper.cluster.runs.active import is_server_left_alone
    from kuiper.cluster.runs.fetch import update_copies
    from kuiper.cluster.runs.watch import observe
    from kuiper.cluster.study.search.state import without_pruned
    from kuiper.display.fitted_table import scores_text

    if output is not None:
        check_output(output)
    jobs = [*map(as_name, jobs)]
    x_limits, y_limits = as_limits("--xlim", xlim), as_limits("--ylim", ylim)
    if is_setting(x, worst_over, best_so_far):
        study, view = load_chosen(jobs, include_degraded), View(x_limits, y_limits, band=band)
        output = output or Path(f"{y[0] if y else study.score.label}-{x}.png".replace(" ", "_").replace("/", "_"))
        _, made = plot_setting(study, str(x), y or (), worst_over, panels, view, target, width, output)
        if as_json:
            points = [record for table in made.tables for record in table.records()]
            print_json({"output": str(output.absolute()), "points": points, "caption": made.caption})
        elif not quiet:
            print(*map(scores_text, made.tables), output, *[f"caption: {made.caption}"] * bool(width), sep="\n")
        return
    files = [Path(key) for key in jobs if Path(key).is_file()]
    found = [without_pruned(key, locate(key)) for key in jobs if Path(key) not in files]
    statuses = observe([job for same in found for job in same])
    seen = {job.run_dir: status for job, status in zip((job for same in found for job in same), statuses, strict=True)}
    observed = [(job, seen[job.run_dir]) for same in found for job in same]
    old = update_copies(observed)
    for job, status in (pair for pair in observed if is_server_left_alone(*pair)):
        note(f"{job.job_name}: {status.reason}")
    run_dirs, missing = _with_evaluation(found, seen, old)
    if not run_dirs and not files:
        raise _all_empty(missing)
    states = {run_dir: seen[run_dir].state.value for run_dir in run_dirs}
    measures: list[str | None] = [*y] if y else [None]
    lacking: dict[Path, UsageError] = {}
    loaded = [
        load_runs([*run_dirs, *files], states, name, lacking=lacking, include_degraded=include_degraded, old_copies=old)
        for name in measures
    ]
    empty = {folder: one.state.value for folder, one in seen.items() if folder not in states and not one.evaluation}
    other_seeds: list[Run] = []  # for the marks of means
    with suppress(RecordError):  # there are none, or they were never staged
        other_seeds = load_runs(list(empty), empty, without_evaluation=True, old_copies=old)
    numbers = [average([run for run in (*runs, *other_seeds) if run.folder not in lacking]) for runs in loaded]
    if not numbers[0]:
        raise next(iter(lacking.values()))
    for folder, error in lacking.items():
        note(f"{folder}: {error.message}: left out")
    curves = numbers[0]
    score = shared_score(curves)
    output = output or Path(f"{score.label.lower().replace(' ', '_').replace('/', '_')}.png")
    goal = None if target is None else parse_target(target, score)
    with_axes = _with_axes(jobs, loaded[0], include_degraded)
    drawing = draw_comparison(
        with_axes, numbers, x=X_AXES[x] if x else None, panels=panels, view=View(x_limits, y_limits, goal, band),
        best_so_far=best_so_far, width=Width(width) if width else None, output=output, beside=["time_to_target"],
    )  # fmt: skip
    rows = compare(with_names(curves, with_axes) if drawing.named_by_axes else curves, goal)
    for curve in curves:
        for run in (*curve.runs, *curve.left_out):
            if run.degraded:
                left_out = (
                    "; left out, unless you pass --include-degraded" if run._excluded and run in curve.left_out else ""
                )
                note(f"{run.folder} is {degraded_text(run.degraded, run.unit)}{left_out}")
            if run in curve.left_out and run.rounds and not run._excluded:
                state = f" ({run.state})" if run.state else ""
                why = "is behind" if run.diverged is None else "has diverged, unlike"
                note(f"{run.folder}{state} {why} the other seeds of {curve.label}: left out")
    for each in drawing.notes:
        note(f"note: {each}")
    if not (y or target) and (stated := stated_target(with_axes)) and stated.score.name != score.name:
        note(f"note: For the time to the target of stop_at, {stated}, add --y {stated.score.name}.")
    warned = [as_caution(each) for each in drawing.notes if each.runs]
    below = drawing.caption
    if as_json:
        print_json({"output": str(output.absolute()), "configurations": rows, "caption": below, "cautions": warned})
    elif not quiet:
        print_table(rows, final_only=target is None and score.name.endswith(_WITHOUT_TARGET))
        print(output)
        if width:
            print(f"caption: {below}")
    if missing:
        fail(PartlyDone("left out: " + "; ".join(each.message for each in missing), missing[0].remedy), as_json)


def _with_axes(keys: Sequence[str], loaded: Sequence[Run], include_degraded: bool) -> Runs:
    """Load the runs as a report does. If that would hide curves before anything is decided, keep all of `loaded`."""
    from kuiper.analysis.study import compared
    from kuiper.analysis.tuning import load_chosen

    with suppress(RecordError):
        chosen = load_chosen(keys, include_degraded, loaded)
        folders = {run.folder.resolve() for run in chosen}
        kept = [run.folder.resolve() in folders for run in loaded if run.rounds]
        if all(kept) or (any(kept) and all(run.state != "RUNNING" for run in loaded)):
            return chosen
    return compared(loaded)


def _with_evaluation(
    found: Sequence[Sequence[Job]], seen: Mapping[Path, JobStatus], old: Mapping[Path, str]
) -> tuple[list[Path], list[KuiperError]]:
    """Run directories with an evaluation, each once; and of each key that has none, why."""
    run_dirs: dict[Path, None] = {}
    missing = []
    for same in found:
        begun = [job for job in same if job.paths.process(job.processes[0].name).training_perf.exists()]
        run_dirs |= dict.fromkeys(job.run_dir for job in begun)
        without = [_why_empty(job, seen[job.run_dir], old) for job in same if job.run_dir not in run_dirs]
        if not begun:
            missing.append(without[0])
        for each in without if begun else ():
            note(f"{each.message}: left out")
    return list(run_dirs), missing


def _why_empty(job: Job, status: JobStatus, old: Mapping[Path, str]) -> KuiperError:
    """Why nothing can be drawn of a job, with the exit code that its state has."""
    from kuiper.cluster.runs.states import State

    name, state = f"{job.job_name} {job.run_id}", status.state
    if job.run_dir in old:
        return PartlyDone(old[job.run_dir], f"see `kuiper status {job.run_id}`")
    why = f": {status.reason}" if status.reason else ""
    if not state.final:
        return NotEnded(
            f"{name} is {state} and has no evaluation yet", f"wait for the first: `kuiper status {job.run_id} -w`"
        )
    if state is State.STOPPED:
        return JobStopped(
            f"{name} was stopped before its first evaluation", f"run it again: `kuiper retry {job.run_id}`"
        )
    return JobFailed(f"{name} is {state} and has no evaluation{why}", f"see why: `kuiper logs {job.run_id} --errors`")


def _all_empty(missing: Sequence[KuiperError]) -> KuiperError:
    """One error for jobs none of which can be drawn; of the worst of them."""
    worst = min(missing, key=lambda each: each.exit_code)
    return type(worst)("; ".join(each.message for each in missing), worst.remedy)


def print_table(rows: Sequence[Mapping[str, Any]], final_only: bool = False) -> None:
    """Print the rows of `kuiper.analysis.compare` as a table.

    Args:
        final_only: omit the best value and the time to the target, for a number that training does not improve.
    """
    from kuiper.display.fitted_table import FittedTable

    table = FittedTable(box=None, pad_edge=False)
    score = Score.of(rows[0])
    target = f"{rows[0]['target']:g} {score.unit}".rstrip()
    training = any(row["train_clock"] is not None and not row["virtual"] for row in rows)
    time, word = ("train_time_to_target", "training time") if training else ("time_to_target", "time")
    columns = ["configuration", "seeds", "state", score.label, *(() if final_only else ("best", f"{word} to {target}"))]
    for column in columns:
        table.add_column(column, overflow="fold")
    for row in rows:
        count, all_seeds = len(row["seeds"]), len(row["seeds"]) + len(row["left_out"])
        excluded = len(row.get("degraded", {}).keys() & set(row["left_out"]))
        unit = "s simulated" if row["virtual"] else "s"
        form = ",.0f" if (row[time] or 0) >= 100 else ".3g"
        cells = [
            row["label"], f"{count} of {all_seeds}" if row["left_out"] else str(count), _state(row),
            _with_interval(row, score.name, score.form, score.unit, "mark" if row["left_out"] else ""),
            _with_interval(row, f"best_{score.name}", score.form, score.unit),
            _with_interval(row, time, form, unit, "target_mark")
            or _reached(row['reached'], all_seeds - excluded),
        ]  # fmt: skip
        table.add_row(*cells[: len(columns)])
    console().print(table)


def _reached(reached: int, count: int) -> str:
    return f"reached by {reached} of {count}" if reached else "not reached"


def _state(row: Mapping[str, Any]) -> str:
    """The states of a row's runs, and where they diverged."""
    count, states = len(row["states"]), Counter(filter(None, row["states"]))
    said = [state if count == 1 else f"{of} {state}" for state, of in states.items()]
    broken = [step for step in row["diverged"] if step is not None]
    if broken:
        said.append(
            f"diverged at {row['unit']} {broken[0]}"
            if count == 1
            else f"{len(broken)} of {count} diverged, the first at {row['unit']} {min(broken)}"
        )
    if early := list(filter(None, row.get("early_end", ()))):
        said.append(early_end_text(early[0], row["unit"]) if count == 1 else f"{len(early)} of {count} ended early")
    if degraded := row.get("degraded"):
        left_out = len(degraded.keys() & set(row["left_out"]))
        said.append(
            f"{left_out} degraded left out" if left_out else "degraded" if count == 1 else f"{len(degraded)} degraded"
        )
    return ", ".join([*said, *counted_labels(row.get("caveats", ()), count)])


def _with_interval(row: Mapping[str, Any], key: str, form: str, unit: str, mark: str = "") -> str:
    """A mean, its half-width and the row's entry `mark`; '' without a mean."""
    if row[key] is None:
        return ""
    half = "" if row[f"{key}_ci"] is None else f" ± {row[f'{key}_ci']:{form}}"
    return f"{row[key]:{form}}{half} {unit}".rstrip() + (f" ({row[mark]})" if row.get(mark) else "")
