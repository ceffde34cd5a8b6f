"""Find the finished runs of a study that its wandb group lacks."""

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

from kuiper.cluster.files import read_json, write_json
from kuiper.cluster.paths import absolute
from kuiper.cluster.runs import ledger, studies
from kuiper.cluster.runs.states import State
from kuiper.results.wandb_copies import FILE, Copy
from kuiper.results.wandb_run import STATE, WandbRun, group_of, with_variables
from kuiper.results.wandb_trial import Trial

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def record_missing_runs(spec: Spec) -> Path | None:
    """After a submit, list the runs that the study's group lacks. Return the study's folder if there are any."""
    folder = absolute(spec.log_path) / spec.job_name
    if not spec.study or spec.smoke_test or Trial.current():  # A sweep's trial gets the score of reused runs.
        return None
    if copies := [copy.as_json(folder) for copy in _missing(spec, folder)]:
        write_json(folder / FILE, {"copies": copies})
        return folder
    (folder / FILE).unlink(missing_ok=True)
    return None


def _missing(spec: Spec, folder: Path) -> Iterator[Copy]:
    from kuiper.config.compose import compose  # Hydra is slow to import.

    study = studies.load(folder)
    if study is None or "wandb" not in compose(spec.each()[0])["conf"]["tracker"]:
        return
    run_dirs = {cell: folder / cell / run_id for cell, run_id in study.runs.items()} | study.reused
    for one in spec.each():
        run = ledger.load(Path(run_dirs[one.cell.name])) if one.cell and one.cell.name in run_dirs else None
        if run is None or (run.final or {}).get("state") != State.SUCCEEDED:
            continue
        config, first = compose(one), run.paths.process(run.processes[0].name).folder
        if not _has_logged_to(wanted := _options(config), ledger.config_of(run), first):
            names = {name: config["job"][name] for name in ("job_name", "series", "cell")}
            yield Copy(first, names | {"wandb": wanted})


def _options(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the wandb options of a job, completed with this shell's variables and the defaults."""
    run, options = WandbRun.of(config, os.environ), with_variables(config["job"].get("wandb", {}), os.environ)
    return options | {"entity": run.entity, "project": run.project, "group": group_of(config["job"], options)}


def _has_logged_to(wanted: Mapping[str, Any], stored: Mapping[str, Any], folder: Path) -> bool:
    """Return True if the run with the `stored` configuration is in the wanted group."""
    used = _options(stored)
    if "wandb" not in (stored["conf"].get("tracker") or ()) or used["group"] != wanted["group"]:
        return False
    if not (url := (read_json(folder / STATE) or {}).get("url")):
        return (used["entity"], used["project"]) == (wanted["entity"], wanted["project"])
    # Its variables may have differed from this shell's. What a spec leaves open, the server or the host decides.
    entity, project = map(unquote, url.rpartition("/runs/")[0].split("/")[-2:])
    written = WandbRun.of(stored, {})
    return wanted["entity"] in (entity, written.entity) and wanted["project"] in (project, written.project)
