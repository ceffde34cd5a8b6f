"""kuiper doctor: problems of the hosts of a spec, found before a submit."""

from dataclasses import asdict
from typing import Annotated

import typer

from kuiper.cli.options import Arguments, AsJson, Multirun, Override, Quiet, Servers, SpecFile, Verbose, Workers
from kuiper.display.called import as_called
from kuiper.display.output import console, note, print_json
from kuiper.errors import HostError

COLOURS = {"ok": "green", "warning": "yellow", "wrong": "red"}


def doctor(
    path: SpecFile,
    override: Override = [],  # noqa: B006 - Typer copies it
    servers: Servers = None,
    workers: Workers = None,
    probe: Annotated[
        bool, typer.Option("--probe", help="Also check a Slurm compute node, with two short jobs.")
    ] = False,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
    arguments: Arguments = None,
    multirun: Multirun = False,
) -> None:
    """Check that every host is ready to run a spec.

    The checks cover host key, login, Python, torch, GPUs, disk space, clock, dataset, ports and leftover processes.
    Each GPU is listed with its free memory and its users.
    """
    from kuiper.cluster.commands.doctor import examine
    from kuiper.config.load import load

    findings = examine(
        load(path, override, servers=servers, workers=workers, arguments=arguments or (), multirun=multirun), probe
    )
    wrong = [finding for finding in findings if finding.verdict == "wrong"]
    if as_json:
        print_json([asdict(finding) for finding in findings])
        raise typer.Exit(HostError.exit_code if wrong else 0)
    from rich.text import Text

    from kuiper.display.fitted_table import FittedTable

    table = FittedTable("host", "what", "", "found", box=None, pad_edge=False)
    for finding in findings:
        if quiet and finding.verdict == "ok":
            continue
        found = finding.detail + (f"\n-> {finding.remedy}" if finding.remedy else "")
        table.add_row(finding.host, finding.subject, Text(finding.verdict, COLOURS[finding.verdict]), as_called(found))
    console().print(table)
    if not quiet:
        note("correct what is wrong before you submit" if wrong else f"every host is ready: `kuiper submit {path}`")
    raise typer.Exit(HostError.exit_code if wrong else 0)
