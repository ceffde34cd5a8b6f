"""The files of one attempt of a job. `submit`, `retry`, `resume`, moves and balancing all make them here."""

import json
import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper import registry
from kuiper.agent.protocol import DESCRIPTION, MemoryOrder, Order
from kuiper.agent.slurm import RESUME
from kuiper.cluster.credentials import forbidding_mode
from kuiper.cluster.files import read_json
from kuiper.cluster.prepare import variables
from kuiper.cluster.prepare.code import Snapshot
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.run_files import (
    File,
    agent_orders,
    process_files,
    run_files,
    server_endpoint,
    setup_file,
)
from kuiper.cluster.prepare.script_splits import split_file
from kuiper.cluster.runs.description import describe
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.relocation import recorded_spec
from kuiper.kinds import kind_of
from kuiper.kinds.base import JobKind
from kuiper.kinds.private_files import closed_bits
from kuiper.results.conditions import SPLIT, SPLIT_FILE
from kuiper.spec import source
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import PlacedProcess

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def attempt_files(
    job: Job,
    config: Mapping[str, Any],
    orders: Mapping[str, Order],
    hosts: Mapping[str, PreparedHost],
    secrets: Mapping[str, str],
    code: Mapping[str, Any] | None,
    written: Mapping[Path, bytes] | None = None,
    resumes: bool = False,
    keep_warm: str = "",
) -> list[File]:
    """List the files that an attempt needs on any host.

    Args:
        orders: the contents of agent.json by the name of the process. They may be those of an earlier attempt, run or
            host: the run id, the command and the path of the server's endpoint are derived from `job`.
        code: the record of its snapshot. None keeps the configuration and the record that the run directories have.
        written: files that the user wrote, by their paths in the run directory.
        resumes: the processes continue from their checkpoints.
        keep_warm: see `Order`. An attempt never inherits it from an earlier one.
    """
    kind = kind_of(config)
    placed = {process.name: _placed(orders[process.name], kind, job, process, resumes) for process in job.processes}
    for order in placed.values():
        order.pop("keep_warm", None)
        if keep_warm and order.get("warm"):
            order["keep_warm"] = keep_warm
    # Each attempt follows this machine's current setting. The user's code may call wandb itself.
    if "wandb" in (config["conf"].get("tracker") or ()) or "work" in config["job"]:
        spec = recorded_spec(job.paths)
        mode = forbidding_mode(spec.parent if spec else config["job"]["spec_folder"])
        for order in placed.values():
            order["env"] = {name: value for name, value in order["env"].items() if name != "WANDB_MODE"}
            order["env"] |= {"WANDB_MODE": mode} if mode else {}
    shared = [] if code is None else run_files(job, written or {}, config, code, hosts)
    if away := [run for run in job.host_runs if run.address.host != LOCAL]:
        new = (written or {}).get(job.paths.setup)
        description = describe(job, json.loads(new) if new else read_json(job.paths.setup) or {})
        closed = closed_bits([job.run_dir], job.paths.log_path)
        shared += [File(run.address, Path(run.run_dir, DESCRIPTION), description, closes_folder=closed) for run in away]
    if ("work" in config["job"] or config["job"].get("allow")) and any(one.host == LOCAL for one in job.processes):
        inherited = variables.variables_record(job.run_dir, list(secrets), resumes)
        shared.append(File(Address(LOCAL), job.run_dir / variables.RECORD, inherited, 0o600))
    return [*shared, *process_files(job, config, placed, secrets)]


def _placed(order: Order, kind: JobKind, job: Job, process: PlacedProcess, resumes: bool) -> Order:
    command = kind.command(replace(process, python=order["argv"][0]), order["cwd"], job.at(process).folder.parent)
    server = order.get("server") and server_endpoint(job, process)  # the code of 0.1.0 cannot use it
    argv = [*command, RESUME] if resumes else command
    return kind.order({**order, "run_id": job.run_id, "argv": argv, "server": server})


def job_files(
    spec: Spec,
    config: Mapping[str, Any],
    job: Job,
    hosts: Mapping[str, PreparedHost],
    snapshot: Snapshot,
    secrets: Mapping[str, str],
    experiment: str,
    memory: MemoryOrder,
) -> list[File]:
    """List every file that a new job needs on any host.

    Args:
        spec: the spec of this one job.
        experiment: that spec's text from `studies.experiments_of`.
    """
    orders = agent_orders(spec, job, config, hosts, memory)
    written = {job.paths.spec: spec.document.with_options().encode()}
    written |= {job.paths.host_file(name): content for name, content in spec.host_files.items()}
    if SPLIT in config["job"]:
        written[job.run_dir / SPLIT_FILE] = split_file(config)
    about = {"parallel": (spec.document.data.get("study") or {}).get("parallel"), "experiment": experiment}
    about["memory"] = memory
    about["files"] = {os.path.relpath(path, spec.path.parent): each for path, each in spec.document.digests.items()}
    if registry.keeps_checkpoints(config) or config["job"].get("default_checkpoints"):
        about["job_conf"] = source.dump(spec.job_conf)  # as YAML, because JSON would turn numeric keys into text
        about["options"] = [key for key in spec.job_conf if spec.location("job_conf", key).startswith(source.OVERRIDES)]
    written[job.paths.setup] = setup_file(job, spec, about).data
    return attempt_files(job, config, orders, hosts, secrets, snapshot.record, written)
