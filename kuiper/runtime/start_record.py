"""The files, warnings and first line of the record that a process writes before its first step."""

import shutil
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.agent.protocol import UNRESUMABLE
from kuiper.algorithms.base import Algorithm, JobParts
from kuiper.algorithms.inheritance import Inheritance
from kuiper.config.bounds.saved_model import space_warning
from kuiper.data.digest import split_digest
from kuiper.identity.code_digest import running
from kuiper.identity.environment import environment
from kuiper.learner import Learner
from kuiper.learner.device import fallback_warning, name_of
from kuiper.learner.module.tensors import frozen_digest
from kuiper.learner.saved import ModelWriter
from kuiper.record import Recorder
from kuiper.record.atomic import write_json
from kuiper.record.labels import LABELS
from kuiper.results.corrections.tensor_rule import SENDS_REWRITTEN
from kuiper.results.variables import shared_config
from kuiper.runtime.build.inferred import used_settings, warn_of_unowned_validation
from kuiper.runtime.build.label_counts import label_counts
from kuiper.runtime.build.settings import Settings
from kuiper.runtime.build_steps import LocalParts
from kuiper.runtime.checks.data_use import report_data_use
from kuiper.runtime.conditions import initial_conditions
from kuiper.runtime.run_data import RunData


def write_environment(config: Mapping[str, Any], device: str, path: Path) -> None:
    """Write the versions and the hardware that the process runs with."""
    write_json(path, environment(running(), config["job"].get("git")) | {"device": name_of(device)})


def write_device(requested: str, device: str, folder: Path, recorder: Recorder) -> None:
    """Write device.json, and warn if `device: auto` has fallen back to the CPU on a host with a GPU."""
    warning = fallback_warning() if (requested, device) == ("auto", "cpu") else ""
    write_json(folder / "device.json", {"device": name_of(device), "warning": warning})
    if warning:
        recorder.log.warning("%s", warning)


def header(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the description of the job for training_perf."""
    config = shared_config(config)
    job, conf = config["job"], config["conf"]
    server = conf.get("server_optimizer", {"_name_": "average"})["_name_"]
    return {
        "data_set": conf["dataset"]["_name_"],
        "model": conf["model"].get("name", conf["model"]["_name_"]),  # such as resnet18, for a model of torchvision
        "sample_mode": (conf.get("server_select") or conf.get("selector", {})).get("_name_", "all"),
        "gradient_policy": "+".join([conf["algorithm"]["_name_"], *([] if server == "average" else [server])]),
        "task": job["task"],
        "job_name": job["job_name"],
        "run_id": job["run_id"],
        "seed": conf["seed"],
        "config": conf,
        "seed_references": job.get("seed_references", {}),
    }


def hold_data(local: LocalParts, run_data: RunData) -> None:
    """Note the digests of the data, the frozen weights and the split.

    Raises:
        DifferentData: the run began with others.
    """
    model, batches = local.learner.model, local.learner.batches
    run_data.hold(local.data.digests, local.data.form, frozen_digest(model.module, model.frozen))
    run_data.hold_split(split_digest(batches.samples, batches.starts))


def report_local_parts(settings: Settings, local: LocalParts, rank: int, folder: Path, recorder: Recorder) -> None:
    """Record if the user's step cannot be resumed. Rank 0 also records the label counts and the data's caveats."""
    learner = local.learner
    if reason := learner.model.step.facts.unresumable:
        write_json(folder / UNRESUMABLE, {"reason": reason})
    recorder.reading_advice = local.data.reading_advice
    if rank == 0:
        if not settings.values.client_dataset and (counts := label_counts(learner.batches)):
            write_json(folder / LABELS, counts)
        recorder.set_caveats(report_data_use(settings, learner.data, local.data.digests))


def warn_of_space(saved: ModelWriter, learner: Learner, folder: Path, recorder: Recorder) -> None:
    """Warn if the disk may have no room for the saved model."""
    size = saved.expected_bytes(learner.model.module)
    if warning := space_warning(size, str(folder), shutil.disk_usage(folder).free):
        recorder.log.warning("%s", warning)


def write_start(
    settings: Settings,
    job: JobParts,
    run_data: RunData,
    *,
    rank: int,
    algorithm: Algorithm,
    parent: Inheritance | None,
    shortcuts: bool,
    sends_rewritten: bool,
) -> None:
    """Write the `start` event, which is the first line of the record."""
    conf, used = settings.conf, used_settings(settings.config, job)
    optional: dict[str, Any] = {}
    if rank == 0:
        warn_of_unowned_validation(settings.config, job)
        conditions = initial_conditions(algorithm, run_data.digests, run_data.holding.frozen)
        optional["conditions"] = conditions | ({"initial_model": parent.initial_model()} if parent else {})
    if not shortcuts:
        optional["shortcuts"] = False
    if sends_rewritten:
        optional[SENDS_REWRITTEN] = True
    job.recorder.start(
        steps=job.steps,
        unit=registry.unit(conf),
        algorithm=conf["algorithm"]["_name_"],
        model=conf["model"]["_name_"],
        dataset=conf["dataset"]["_name_"],
        parameters=job.learner.parameters,
        processes=len(settings.config["processes"]),
        num_workers=len(job.nodes),
        samples=len(job.learner.data.trainable),
        byzantine=job.byzantine.tolist(),
        data=run_data.digests,
        settings=used,
        scoring=asdict(job.node_scoring.plan),
        **optional,
    )
