"""The spec of an earlier run, read again from its setup.json with other options."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.cluster.files import read_json
from kuiper.cluster.runs.ledger import Job
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.spec import reader, source
from kuiper.spec.job import Spec
from kuiper.spec.job_conf import LENGTHS
from kuiper.spec.schema import InvalidSpec


def setup_of(job: Job) -> dict[str, Any]:
    """Read setup.json of a run; see `setup_file` in prepare/run_files.py.

    Raises:
        SpecError: the run is too old to have one, or it is damaged.
    """
    if (setup := read_json(job.paths.setup)) is not None:
        return setup
    why = f"{job.paths.setup} is damaged" if job.paths.setup.exists() else "it was submitted by a release before 0.4.0"
    raise SpecError(
        f"{job.job_name} {job.run_id} cannot be moved, forked or trained longer: {why}",
        "submit it again; `init_from` starts a new run from its saved model",
    )


def host_spec(job: Job, overrides: Sequence[str] = (), host_files: Mapping[str, Path | None] | None = None) -> Spec:
    """Return the spec of a run without its experiment, with other hosts if the options name some.

    Raises:
        SpecError: the run cannot be moved, or the hosts are wrong.
    """
    if job.scheduled:
        raise SpecError(f"{job.job_name} cannot be moved: its scheduler chooses the hosts", "resume it without hosts")
    setup = setup_of(job)
    document = source.written(setup["spec"], str(job.paths.setup))
    spec, problems, _ = reader.read(
        Path(setup["path"]), document, overrides, (), job.mode == "simulate", host_files or {}, dict, lambda *_: ""
    )
    if problems:
        raise InvalidSpec(problems)
    return spec


def whole_spec(job: Job, config: Mapping[str, Any], overrides: Sequence[str] = (), simulate: bool = False) -> Spec:
    """Return the spec of a run that keeps checkpoints, with the length in its `config` and with `overrides`.

    Raises:
        SpecError: the run keeps no checkpoints or is too old, or the result is invalid.
    """
    if not registry.keeps_checkpoints(config):
        remedy = "submit it again, with `recover: true` or with checkpoint_interval in job_conf"
        raise SpecError(f"{job.job_name} {job.run_id} keeps no checkpoints", remedy)
    setup, name = setup_of(job), f"the spec of {job.run_id}"
    data = {key: value for key, value in setup["spec"].items() if value != []}
    data |= {"job_name": job.series or job.job_name, "log_path": str(job.paths.log_path)}
    lengths = {key: config["conf"][key] for key in LENGTHS if config["conf"][key] is not None}
    document = source.written(data | {"job_conf": source.parse(setup["job_conf"], name).data | lengths}, name)
    for key in setup["options"]:  # they may set a parameter a second time
        document.forget(("job_conf", key))
        document.locations["job_conf", key] = f"-o {key}"
    return load(Path(setup["path"]), overrides, simulate, document=document)
