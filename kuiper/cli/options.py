"""Options and arguments that several verbs share."""

from pathlib import Path
from typing import Annotated

import typer


def job_names(incomplete: str) -> list[str]:
    """Return the job names that begin with the text typed."""
    from kuiper.cluster.runs.ledger import jobs

    names = {name for job in jobs() for name in (job.job_name, job.series) if name}
    return sorted(name for name in names if name.startswith(incomplete))


def time_given(text: str) -> float:
    """A time on the command line: 30s, 2m, 1h; a number alone is in seconds."""
    from kuiper.spec.schema import seconds

    found = seconds(text)
    if found is None:
        raise typer.BadParameter(f"{text!r} is not a duration: write 30s, 2m or 1h (a number alone: seconds)")
    return found


SpecFile = Annotated[Path, typer.Argument(metavar="CONF.YML", help="The job spec.")]
_JOB = typer.Argument(
    metavar="JOB", help="A run id, a job name, a spec file or a folder of the logs.", autocompletion=job_names
)
JobKey = Annotated[str, _JOB]
JobKeys = Annotated[list[str], _JOB]
OptionalJobs = Annotated[list[str] | None, _JOB]
Override = Annotated[
    list[str], typer.Option("--override", "-o", metavar="KEY=VALUE", help="Override a value of the spec; repeatable.")
]
Arguments = Annotated[
    list[str] | None,
    typer.Argument(metavar="[KEY=VALUE]...", help="Overrides in Hydra's syntax: key=value, +key=value or ~key."),
]
Multirun = Annotated[
    bool, typer.Option("--multirun", "-m", help="Make a study of arguments such as key=a,b or key=range(1,4).")
]
Axes = Annotated[list[str], typer.Option("--set", metavar="KEY=A,B,C", help="Run one job per value; repeatable.")]
AcceptCode = Annotated[
    bool,
    typer.Option(
        "--accept-code", help="Reuse earlier runs even if the code has changed or their data cannot be checked."
    ),
]
Allow = Annotated[
    list[str],
    typer.Option(metavar="MODULE", help="A module that an artifact or a replayed run directory may use; repeatable."),
]
Servers = Annotated[Path | None, typer.Option(metavar="FILE", help="A file with one host per line; replaces ps_ip.")]
Workers = Annotated[
    Path | None, typer.Option(metavar="FILE", help="A file with one host per line; replaces worker_ips.")
]
Simulate = Annotated[bool, typer.Option("--simulate", help="Simulate the job on this machine, with a virtual clock.")]
Follow = Annotated[bool, typer.Option("--follow", "-f", help="Show the progress until the job ends.")]
Checkpoints = Annotated[
    bool, typer.Option("--checkpoints", help="Also fetch the latest complete checkpoint from the hosts.")
]
IncludeDegraded = Annotated[
    bool, typer.Option("--include-degraded", help="Let runs that lost nodes count in the means.")
]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON and nothing else on standard output.")]
Quiet = Annotated[bool, typer.Option("--quiet", "-q", help="Print only the result.")]
QuietRun = Annotated[bool, typer.Option("--quiet", "-q", help="Print only the run id and the result.")]
Verbose = Annotated[bool, typer.Option("--verbose", "-v", help="Show the traceback of an error.")]
Detailed = Annotated[bool, typer.Option("--verbose", "-v", help="Show all details, and the traceback of an error.")]
