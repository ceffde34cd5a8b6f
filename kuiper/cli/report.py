"""kuiper report: tables and figures of runs that are compared, as one page or for a paper."""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, Literal

import typer

from kuiper.cli.options import AsJson, IncludeDegraded, JobKeys, Quiet, Verbose
from kuiper.display.called import program
from kuiper.display.output import note, print_json
from kuiper.errors import UsageError
from kuiper.results.notes import WARNING

MOST_NAMES = 3  # of jobs in a title


def report(
    jobs: JobKeys,
    output: Annotated[
        Path | None,
        typer.Option("--output", "-o", metavar="FILE", help="The file to write. Default: report.html, .md and so on."),
    ] = None,
    form: Annotated[
        Literal["html", "md", "latex", "csv", "parquet"] | None,
        typer.Option(
            "--format",
            help="HTML, Markdown, LaTeX, or only the metrics as data. Default: from the file's suffix, else HTML.",
        ),
    ] = None,
    figures: Annotated[
        Literal["pdf", "svg", "png"] | None,
        typer.Option(help="Also save each figure in a folder next to the report, at column and page width."),
    ] = None,
    rows: Annotated[
        str | None, typer.Option(metavar="AXIS", help="The settings for table rows: aggregator, or several as a,b.")
    ] = None,
    columns: Annotated[
        str | None, typer.Option(metavar="AXIS", help="The settings for table columns and figure panels, likewise.")
    ] = None,
    value: Annotated[
        str | None,
        typer.Option(
            metavar="SCORE",
            help="Tabulate this metric, such as loss or attackers_rejected, or a cost: steps_to_target, "
            "rounds_to_target, time_to_target or bytes_to_target.",
        ),
    ] = None,
    target: Annotated[
        str | None,
        typer.Option(metavar="SCORE", help="Show the cost of reaching this accuracy (in percent) or metric value."),
    ] = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
    include_degraded: IncludeDegraded = False,
    baseline: Annotated[
        list[str] | None,
        typer.Option(metavar="AXIS=VALUE", help="Show speed-ups in rounds and time over this value; repeatable."),
    ] = None,
    std: Annotated[
        bool, typer.Option("--std", help="Show standard deviations in tables, not confidence intervals.")
    ] = False,
    alone: Annotated[
        bool,
        typer.Option("--table", help="Write only one table, by default to table.tex. FILE.tex has the label tab:FILE."),
    ] = False,
    worst_over: Annotated[
        str | None,
        typer.Option(
            metavar="AXIS",
            help="With --table, take each seed's worst run over this setting, such as attack. If --columns names it "
            "too, add the worst case as a column.",
        ),
    ] = None,
    at: Annotated[
        str,
        typer.Option(
            metavar="EVALUATION",
            help="The evaluation that gives each run's score: last, last:K (the mean of the last K), best_validation, "
            "best (chosen on the test set), or the last within a budget such as time:2h or bytes:15MB.",
        ),
    ] = "last",
    setup: Annotated[
        bool,
        typer.Option("--setup", help="Write only the table of what each method really got, by default to setup.tex."),
    ] = False,
) -> None:
    """Write an HTML, Markdown or LaTeX report on a study or jobs.

    The report holds tables, figures, failures and provenance. The HTML page is one file that works offline. The axes
    are the settings in which the jobs differ. Means are over seeds, with 95% confidence intervals. JOB can also be
    a spec.
    """
    from kuiper.analysis.outcomes import parse_target
    from kuiper.analysis.report.content import compose
    from kuiper.analysis.report.write import FORMATS, write, write_data
    from kuiper.analysis.study import notes_on
    from kuiper.analysis.tables import table, write_table
    from kuiper.analysis.tuning import load_chosen
    from kuiper.cluster.commands.locate import as_name

    if setup and value not in (None, "setup"):
        raise UsageError("--setup shows no metric", "leave out --value")
    if setup := setup or value == "setup":
        alone, value = True, "setup"
    stem = "setup" if setup else "table" if alone else "report"
    endings = {ending: name for name, ending in FORMATS.items()}
    form = form or (endings.get(output.suffix.lower()) if output else "latex" if alone else "html")  # type: ignore[assignment]
    if form is None:
        raise UsageError(f"cannot write {output}: its format is not known", f"end its name in {', '.join(endings)}")
    if alone and (form == "html" or figures):
        raise UsageError(
            f"--{stem} writes no HTML and no figures", "write .tex, .md, .csv or .parquet, without --figures"
        )
    if worst_over and not alone:
        raise UsageError("--worst-over needs --table", "add --table; a whole report shows the worst attack by itself")
    output = output or Path(f"{stem}{FORMATS[form]}")
    if output.is_dir() or not output.parent.is_dir():
        raise UsageError(f"cannot write {output}", "name a file in a folder that is there")
    jobs = [*map(as_name, jobs)]
    runs = load_chosen(jobs, include_degraded)
    for each in notes_on(runs):
        if each.level == WARNING:
            note(f"warning: {each}")
    goal = None if target is None else parse_target(target, runs.score)
    options: dict[str, Any] = {"target": goal, "baseline": _parse_baseline(baseline or ()), "std": std, "at": at}
    files = [output]
    if alone:
        made = table(runs, rows, columns, value, worst_over, **options | {"target": target})
        write_table(made, output, form)
        if not (quiet or as_json):
            print(made)
    elif form in ("csv", "parquet"):
        write_data(runs, output, form, rows, columns, value, **options)
    else:
        again = [f"{program()} retry {shlex.quote(job)}" for job in jobs if not Path(job).exists()]
        commands = [f"{program()} {shlex.join(sys.argv[1:])}", *again]
        content = compose(runs, _title(jobs), rows, columns, value, commands=commands, **options)
        files = write(content, output, form, figures)
    if as_json:
        written = {"output": str(output.absolute()), "files": [str(file.absolute()) for file in files]}
        degraded = {str(run.folder): list(run.degraded) for run in runs if run.degraded}
        caveats = {str(run.folder): run.caveats for run in runs if run.caveats}
        marks = {key: found for key, found in (("degraded", degraded), ("caveats", caveats)) if found}
        print_json({**written, "runs": len(runs), **marks})
    elif not quiet:
        print(output)


def _parse_baseline(texts: Sequence[str]) -> dict[str, str]:
    """Read `AXIS=VALUE` pairs, also several in one text with commas between them."""
    values: dict[str, str] = {}
    for pair in (pair for text in texts for pair in re.split(r",(?=[\w.]+=)", text)):
        axis, equals, value = pair.partition("=")
        if not equals or values.setdefault(axis, value) != value:
            raise UsageError(f"--baseline {pair!r} must give an axis one value", "write --baseline algorithm=fedavg")
    return values


def _title(jobs: list[str]) -> str:
    return ", ".join(jobs) if len(jobs) <= MOST_NAMES else f"{jobs[0]} and {len(jobs) - 1} other jobs"
