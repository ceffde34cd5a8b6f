"""The spec of an earlier run, read again from its setup.json with other options."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.cluster.files import read_json
from kuiper.cluster.prepare.compose import spec_hash
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.relocation import Relocation, recorded_spec
from kuiper.cluster.runs.states import State
from kuiper.compat.changed_defaults import has_old_defaults, stored_settings
from kuiper.compat.spellings import respelled
from kuiper.config.artifact_manifest import REMOTE_CODE
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.results.corrections.work_rule import ignores_operations
from kuiper.spec import reader, source
from kuiper.spec.job import Spec
from kuiper.spec.job_conf import LENGTHS
from kuiper.spec.schema import InvalidSpec
from kuiper.spec.study import laid


def setup_of(job: Job) -> dict[str, Any]:
    """Read setup.json of a run; see `setup_file` in prepare/run_files.py.

    Raises:
        SpecError: the run is too old to have one, or it is damaged.
    """
    if (setup := read_json(job.paths.setup)) is not None:
        return _relocated(setup, Relocation.of(job.run_dir)) if job.origin else setup
    why = f"{job.paths.setup} is damaged" if job.paths.setup.exists() else "it was submitted by a release before 0.4.0"
    raise SpecError(
        f"{job.job_name} {job.run_id} cannot be moved, forked or trained longer: {why}",
        "submit it again; `init_from` starts a new run from its saved model",
    )


def _relocated(setup: dict[str, Any], relocation: Relocation) -> dict[str, Any]:
    setup = setup | {"path": relocation.path(setup["path"]), "spec": relocation.values(setup["spec"])}
    if "job_conf" in setup:
        setup["job_conf"] = source.dump(relocation.values(source.parse(setup["job_conf"], setup["path"]).data))
    return setup


def hash_as_submitted(job: Job, stored: Mapping[str, Any], spec: Spec, config: Mapping[str, Any]) -> str:
    """Return the `spec_hash` of a job with the job_conf, `allow` and original paths of an earlier run.

    Args:
        job, stored: the earlier run and its configuration.
        spec, config: the job, which contributes its hosts, setup commands and other settings.
    """
    first = stored["job"].get("first_paths", {})
    path = Path(first.get("spec") or recorded_spec(job.paths) or spec.path)
    about, conf = config["job"] | {"allow": stored["job"]["allow"]}, stored["conf"] | first.get("conf", {})
    if first and (weights := about.get("weights")):
        named, was_named = (os.path.expanduser(each["init_from"]) for each in (stored["conf"], conf))
        if not os.path.isabs(named):
            named, was_named = os.getcwd(), os.path.normpath(path.parent / os.path.relpath(".", spec.path.parent))
        about["weights"] = weights | {"file": weights["file"].replace(named, was_named, 1)}
    return spec_hash(replace(spec, path=path, allow=about["allow"]), {**config, "job": about, "conf": conf})


def host_spec(job: Job, overrides: Sequence[str] = (), host_files: Mapping[str, Path | None] | None = None) -> Spec:
    """Return the spec of a run without its experiment, with other hosts if the options name some.

    Raises:
        SpecError: the run cannot be moved, or the hosts are wrong.
    """
    if job.scheduled:
        raise SpecError(f"{job.job_name} cannot be moved: its scheduler chooses the hosts", "resume it without hosts")
    return submitter_spec(job, overrides, host_files)


def submitter_spec(
    job: Job, overrides: Sequence[str] = (), host_files: Mapping[str, Path | None] | None = None
) -> Spec:
    """Return the spec of a run without its experiment, with or without a scheduler."""
    setup = setup_of(job)
    document = source.written(setup["spec"], str(job.paths.setup))
    spec, problems, _ = reader.read(
        Path(setup["path"]), document, overrides, (), job.mode == "simulate", host_files or {}, dict, lambda *_: ""
    )
    if problems:
        raise InvalidSpec(problems)
    return spec


def whole_spec(
    job: Job,
    config: Mapping[str, Any],
    overrides: Sequence[str] = (),
    simulate: bool = False,
    allow: Sequence[str] = (),
    arguments: Sequence[str] = (),
) -> Spec:
    """Return the spec of a run that keeps checkpoints, with the length in its `config` and with `overrides`.

    Raises:
        SpecError: the run keeps no checkpoints or is too old, or the result is invalid.
    """
    job.require_own()
    final = job.final or {}
    has_deleted_them = bool(job.series) and final.get("state") == State.SUCCEEDED and not final.get("degraded")
    if not (registry.keeps_checkpoints(config) or (config["job"].get("default_checkpoints") and not has_deleted_them)):
        remedy = "submit its spec with the new length or settings; with checkpoint_interval, the new runs keep theirs"
        raise SpecError(
            f"{job.job_name} {job.run_id} keeps no checkpoints" + " after its end in a study" * has_deleted_them, remedy
        )
    setup, name = setup_of(job), f"the spec of {job.run_id}"
    data = {key: value for key, value in setup["spec"].items() if value != []}
    data |= {"job_name": job.series or job.job_name, "log_path": str(job.paths.log_path)}
    lengths = {key: config["conf"][key] for key in LENGTHS if config["conf"][key] is not None}
    allow = allow if job.is_from_artifact else [*config["job"]["allow"], REMOTE_CODE]  # Its submit had consent.

    def loaded(job_conf: Mapping[str, Any], overrides: Sequence[str] = (), arguments: Sequence[str] = ()) -> Spec:
        document = source.written(data | {"job_conf": job_conf}, name)
        for key in setup["options"]:  # they may set a parameter a second time
            document.forget(("job_conf", key))
            document.locations["job_conf", key] = f"-o {key}"
        _list_selected_files(document, setup, [*overrides, *arguments])
        path = Path(setup["path"])
        spec = load(path, overrides, simulate, arguments=arguments, multirun=True, document=document, allow=allow)
        counts = not ignores_operations(config)
        return replace(spec, is_of_stored_run=True, stored_confs={"": config["conf"]}, counts_operations=counts)

    written = source.parse(setup["job_conf"], name).data | lengths
    return loaded(as_it_ran(loaded(written), config) if has_old_defaults(config) else written, overrides, arguments)


def as_it_ran(spec: Spec, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the job_conf that gives the settings of a stored run today, given the spec of that one job."""
    from kuiper.config.compose import attempt  # imports Hydra

    spec = replace(spec, job_conf=respelled(spec.job_conf, config["conf"]))
    today, _ = attempt(spec, config["job"]["mode"] == "simulate")
    return laid(spec.job_conf, stored_settings(config["conf"], today), spec.path.parent / "groups")


def _list_selected_files(document: source.Document, setup: Mapping[str, Any], overrides: Sequence[str]) -> None:
    """Let `optimizer=adam` select optimizer/adam.yml if the run read a file of that folder, as it does in `submit`."""
    folder, conf = Path(setup["path"]).parent, document.data["job_conf"]
    listed = conf.keys() & {Path(name).parts[0] for name in setup.get("files", {})}
    latest = {key: name for key, _, name in (text.removeprefix("job_conf.").partition("=") for text in overrides)}
    for key, name in latest.items():
        if key in listed and any(os.path.isfile(folder / key / f"{name}{end}") for end in ("", ".yml", ".yaml")):
            del conf[key]
            document.data.setdefault("defaults", []).append({key: name})
