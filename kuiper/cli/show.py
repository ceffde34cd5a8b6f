"""kuiper show: show a run, or the differences between two."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kuiper.cli.options import AsJson, Detailed, JobKey, Quiet, job_names
from kuiper.display.notices import tell_old_copies
from kuiper.display.output import note, print_json
from kuiper.display.wrapping import say
from kuiper.results.caveats import caveat_lines
from kuiper.results.degraded import degraded_text
from kuiper.results.disturbances import disturbances_text
from kuiper.results.early_end import early_end_text

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job

FILES_SHOWN = 20
_MAIN_SETTINGS = "seed", "num_workers", "batch_size", "eval_interval", "clock", "job.mode"
_MAIN_ENVIRONMENT = "python", "hostname", "device", "packages.kuiper", "packages.torch", "git.commit", "git.modified"


def show(
    job: JobKey,
    other: Annotated[
        str | None,
        typer.Argument(metavar="B", help="Another job to compare with.", autocompletion=job_names),
    ] = None,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Detailed = False,
) -> None:
    """Show a run's configuration and result, or compare two runs.

    Settings at their defaults are left out, and so is most of the environment; -v shows all. -q omits configuration and
    environment. --json prints {"runs": [one or two], "differences": null or the differences}.

    For runs on other hosts, `collect` the results first. For a study, the first job is shown; pass a job name or run id
    to see another.
    """
    from kuiper.analysis.overview import differences, overview
    from kuiper.cluster.commands.locate import as_name
    from kuiper.cluster.runs.fetch import update_copies
    from kuiper.cluster.runs.ledger import config_of, find, unit_of
    from kuiper.cluster.runs.watch import observe
    from kuiper.spec.hostnames import LOCAL

    found = []
    for key in [job] if other is None else [job, other]:
        first, *rest = find(as_name(key))
        found.append(first)
        if rest:
            note(f"{key} has {len(rest) + 1} jobs, and this is the first: `kuiper report {key}` has the results of all")
    statuses = observe(found, detailed=True)
    tell_old_copies(update_copies(list(zip(found, statuses, strict=True))))
    overviews = [
        overview(one.run_dir, _about(one, config := config_of(one)), config, status)
        for one, status in zip(found, statuses, strict=True)
    ]
    for each, one in zip(found, overviews, strict=True):
        if one["environment"] is None:
            away = each.host_run(each.processes[0]).address.host != LOCAL
            event = "training begins" if each.kind.announces_start else "the script ends"
            note(
                f"{each.job_name} {each.run_id}: its environment is not "
                + (
                    f"here: `kuiper collect {each.run_id}` copies it"
                    if away
                    else f"on record: its first process writes it when {event}"
                )
            )
    if as_json:
        between = differences(*overviews) if other is not None else None
        print_json({"runs": overviews, "differences": between})
    elif other is None:
        say(*_one(overviews[0] if verbose else _essentials(overviews[0]), quiet, unit_of(found[0])))
    else:
        say(*_two(overviews, differences(*overviews)))


def _about(job: Job, config: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "parent": config["job"].get("parent"),
        "job_name": job.job_name,
        "run_id": job.run_id,
        "retry_of": job.retry_of,
        "smoke": job.smoke,
        "spec_hash": job.spec_hash,
    }


def _essentials(run: Mapping[str, Any]) -> dict[str, Any]:
    """Return an overview without default values, kuiper's bookkeeping and the details of the environment."""
    from kuiper.spec.schema import VALUES
    from kuiper.spec.validation import default_of

    def is_telling(key: str, value: Any) -> bool:
        if key in VALUES:
            return bool(
                value != default_of(VALUES[key]) and value != [] and (value or default_of(VALUES[key]) is not None)
            )
        return not key.startswith("job.") and ("." in key or value != "none")

    config = {key: value for key, value in run["config"].items() if key in _MAIN_SETTINGS or is_telling(key, value)}
    environment = {key: value for key, value in (run["environment"] or {}).items() if key in _MAIN_ENVIRONMENT}
    return {**run, "config": config, "environment": environment}


def _one(run: Mapping[str, Any], quiet: bool, unit: str) -> Iterator[str]:
    yield (
        f"{run['job_name']}  {run['run_id']}"
        + ("  (smoke test)" if run["smoke"] else "")
        + (f"  (retry of {run['retry_of']})" if run["retry_of"] else "")
    )
    yield run["run_dir"]
    if parent := run["parent"]:
        yield _origin(parent)
    for part in ("result",) if quiet else ("result", "config", "environment"):
        yield f"\n{part}"
        values = {**(run[part] or {})}
        values |= values.pop("non_finite", {})
        if part == "result":
            values["degraded"] = degraded_text(values["degraded"]).removeprefix("degraded: ")
            values["caveats"] = "; ".join(caveat_lines(values["caveats"]))
            values["early_end"] = early_end_text(values["early_end"], unit)
            values["disturbances"] = disturbances_text(values["disturbances"], unit)
        known = {key: value for key, value in values.items() if value is not None and value != ""}
        width = max(map(len, known), default=0)
        yield from (f"  {key:<{width}}  {_text(value)}" for key, value in known.items())
    yield f"\ncode: {run['code']['digest'] if run['code'] else 'not on record'}"


def _two(runs: list[dict[str, Any]], found: Mapping[str, Any]) -> Iterator[str]:
    for run, letter in zip(runs, "AB", strict=True):
        yield f"{letter}  {run['job_name']}  {run['run_id']}"
        if parent := run["parent"]:
            yield f"   {_origin(parent)}"
    for part in ("config", "environment", "result"):
        yield f"\n{part}" + ("" if found[part] else ": the same")
        for key, (first, second) in found[part].items():
            if key != "job.parent":
                yield f"  {key:<28} {_text(first)}  ->  {_text(second)}"
    code = found["code"]
    says = {
        None: "not known: one run has no record of it",
        True: f"the same, {code['digests'][0]}",
        False: "  ->  ".join(map(str, code["digests"])),
    }
    yield f"\ncode: {says[code['same']]}"
    files = list(code["files"].items())
    yield from (f"  {change:<8} {name}" for name, change in files[:FILES_SHOWN])
    if len(files) > FILES_SHOWN:
        yield f"  and {len(files) - FILES_SHOWN} more (--json has all)"


def _origin(parent: Mapping[str, Any]) -> str:
    return f"forked from {parent['job_name']} {parent['run_id']} at {parent['step']}"


def _text(value: Any) -> str:
    return "-" if value is None else f"{value:.6g}" if isinstance(value, float) else str(value)
