"""Find runs that were submitted from another machine, and record them in the ledger as `found`.

Runs of the same spec go into the project's log_path, where their name finds them. Others go into the state folder.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml

from kuiper.agent.look import described_runs
from kuiper.agent.protocol import OTHER_FOLDERS
from kuiper.cluster.files import make_folder, records_locked, write_bytes
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import try_each
from kuiper.cluster.launchers.choice import LAUNCHERS, remember
from kuiper.cluster.paths import RunPaths, found_folder
from kuiper.cluster.prepare.survey import ask, first_survey
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.description import Description, parse, user_here
from kuiper.cluster.runs.ledger import Found, HostRun, Job
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.submits import read_spec
from kuiper.config.artifact_manifest import require_consent
from kuiper.config.choices import catalogue
from kuiper.errors import HostError, KuiperError, SpecError, UnknownJob, UsageError
from kuiper.files import yaml_text
from kuiper.files.messages import warn
from kuiper.results.notes import first_few
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL, THIS_HOST
from kuiper.spec.job import Spec
from kuiper.spec.placement import FIRST, PlacedProcess


def search_hosts(spec: Spec, path: Path) -> None:
    """Record the runs that the hosts of a spec have, and make sure that its name has a run in its project.

    Raises:
        UnknownJob: there is none.
        UsageError: the hosts have runs of that name, but it is not clear that they are of this project.
        HostError: none was found, and a host does not answer.
    """
    others, failures = _search(spec)
    try:
        ledger.find(spec.job_name, Project.of_spec(spec))
    except UnknownJob:
        if others:
            raise _ambiguous(spec.job_name, others) from None
        message = f"neither this project nor the hosts of {path} have a run of {spec.job_name!r}"
        remedy = "runs of releases before 0.8.0 are known only where they were submitted"
        raise (failures[0] if failures else UnknownJob(message, remedy)) from None
    if live := [run for run in others if run.is_open]:
        warn(path, f"another project also runs {spec.job_name!r}; give the run id to select it: {_listed(live)}")


def refresh(path: Path) -> None:
    """Update the records of the runs that were found with a spec, unless that file is gone or invalid."""
    with suppress(SpecError):
        _search(read_hosts(path))


def runs_on_this_host(key: str) -> list[Job]:
    """Return the newest runs of a name, or the run of an id, whose server is on this machine.

    Raises:
        UsageError: they are of several projects.
    """
    runs, jobs = [], {}
    for base in (Path.home() / "kuiper", *Path(OTHER_FOLDERS).expanduser().glob("*")):
        folders = [one for one in base.glob("runs/*") if one.name == key.partition("/")[0]] or base.glob("runs/*")
        for run in _latest((folder.name, described_runs(str(folder))) for folder in folders):
            is_named = key in (run.run_id, run.job_name, run.job_name.partition("/")[0])
            if is_named and run.launcher in LAUNCHERS and (base / "runs" / run.folder / FIRST / "agent.json").exists():
                address = Address(THIS_HOST, base=str(base.resolve()), launcher=run.launcher)
                jobs[run.run_id] = _record(run, {run.processes[FIRST]: address}, _log_path(run), None)
                runs.append(run)
    if runs and not (submitter := _only_submitter(runs)):
        raise _ambiguous(key, runs)
    return [jobs[run.run_id] for run in runs if run.submitter == submitter]


def read_hosts(path: Path) -> Spec:
    """Read a spec as far as needed to ask its hosts for runs."""
    spec = read_spec(path, lambda: catalogue(path.parent).files)
    if spec.launcher_class:
        require_consent(spec.path.parent, spec.allow, ())
        remember(spec)
    return replace(spec.with_spares(), setup_commands=[], secrets=[])


def _search(spec: Spec) -> tuple[list[Description], list[KuiperError]]:
    """Record the runs that the hosts of a spec have. Return those of other projects, and the errors of hosts."""
    names = dict.fromkeys(entry.host for entry in (*spec.ps_ip, *spec.worker_ips) if entry.host != LOCAL)
    base = spec.exp_path.removeprefix("~/")  # These addresses remain for the hosts that do not answer.
    addresses = {name: spec.address(name, python=spec.python_of(name) or "python3", base=base) for name in names}

    def described(name: str) -> Any:
        facts = first_survey(spec, name)
        address = addresses[name] = spec.address(name, python=facts["path"], base=facts["base"])
        return ask(connect(address), ["runs", f"{address.base}/runs/{spec.job_name}"], "list its runs")

    answers, project = try_each(described, names), Project.of_spec(spec)
    known = ledger.of_names([spec.job_name], project, with_found=True)
    own = {job.run_id for job in known if not job.found}
    runs = _latest((spec.job_name, answer) for answer in answers if isinstance(answer, dict))
    runs = [run for run in runs if run.run_id not in own]
    same = [run for run in runs if run.spec == sorted(spec.document.digests.values()) and not own]
    chosen = next((job.found for job in reversed(known) if job.found and not own), None)
    submitter = chosen["submitter"] if chosen else _only_submitter(same)
    # Another file with the same job_name does not become the spec of the runs that are known.
    file = chosen["spec"] if chosen and all(run.submitter != submitter for run in same) else str(spec.path)
    known_ids = {job.run_id for job in known}
    others = []
    for run in runs:
        if (server := run.processes[FIRST]) not in addresses:
            warn(spec.path.name, f"{_listed([run])} has its server on {server}, which is no SSH host of this spec")
            continue
        if run.submitter == submitter or run.run_id in known_ids:
            _record(run, addresses, project.log_path, spec, file)
        else:
            _record(run, addresses, _log_path(run), spec, str(spec.path))
        others += [] if run.submitter == submitter else [run]
    return others, [answer for answer in answers if isinstance(answer, KuiperError)]


def _latest(answers: Iterable[tuple[str, Mapping[str, Any]]]) -> list[Description]:
    """Return the open runs and each project's newest run of each job, from names and their `described_runs`."""
    parsed = filter(None, (parse(name, *item) for name, answer in answers for item in answer.items()))
    valid = {run.run_id: run for run in sorted(parsed, key=lambda run: (run.staged, run.is_open))}
    runs = sorted(valid.values(), key=lambda run: run.fields["created"])
    newest = {(run.submitter, run.job_name, run.fields["smoke"]): run.run_id for run in runs}.values()
    return [run for run in runs if run.is_open or run.run_id in newest]


def _only_submitter(runs: Sequence[Description]) -> str | None:
    """Return the submitter of all open runs, or of all runs if none is open; None if there are several."""
    submitters = {run.submitter for run in runs if run.is_open} or {run.submitter for run in runs}
    return submitters.pop() if len(submitters) == 1 else None


def _listed(runs: Collection[Description]) -> str:
    return first_few([f"{run.run_id} from {run.submitter}" for run in runs], ledger.SHOWN)


def _ambiguous(name: str, runs: Collection[Description]) -> UsageError:
    message = f"the runs called {name!r} are of another spec, or of several projects: {_listed(runs)}"
    return UsageError(message, "give one of these run ids")


def _log_path(run: Description) -> Path:
    return found_folder() / hashlib.sha256(run.submitter.encode()).hexdigest()[:8]


def _record(
    run: Description, addresses: Mapping[str, Address], log_path: Path, spec: Spec | None, file: str = ""
) -> Job:
    """Create or update the record of a run. `addresses` are those of the hosts that may be contacted."""
    placed = {name: addresses[host] for name, host in run.processes.items() if host in addresses}
    others = sorted(set(run.processes.values()).difference(addresses))
    is_of_other_user = bool(spec) and run.user not in ("", user_here())  # On a host, all users have one home folder.
    job = Job(
        run_dir=RunPaths.of(log_path, run.job_name, run.run_id).folder,
        job_name=run.job_name,
        run_id=run.run_id,
        series=run.job_name.rpartition("/")[0],
        processes=[PlacedProcess(name, address.host, rank) for rank, (name, address) in enumerate(placed.items())],
        host_runs=[HostRun(one, f"{one.base}/runs/{run.folder}") for one in dict.fromkeys(placed.values())],
        found=Found(submitter=run.submitter, spec=file, other_hosts=others, is_of_other_user=is_of_other_user),
        **run.fields,
    )
    with records_locked():
        if (before := ledger.load(job.run_dir)) and before.resumes == job.resumes:
            job = replace(job, seen=before.seen, final=before.final, given_up=before.given_up)
        else:
            config = _config(run, spec)
            write_bytes(RunPaths(make_folder(job.run_dir)).config, config)
            job.paths.stopped.unlink(missing_ok=True)
        if job != before:
            job.save()
    if not log_path.is_relative_to(found_folder()):
        ledger.register(log_path)
    return job


def _config(run: Description, spec: Spec | None) -> bytes:
    """Return a run's config.yaml without its consent to import modules, and with this spec's scheduler options."""
    try:
        config = yaml_text.parse(run.config.encode())
        config["job"] |= {"allow": [], "spec_folder": "", **({"launcher": spec.launcher} if spec else {})}
    except (yaml.YAMLError, KeyError, TypeError) as error:
        raise HostError(f"{run.folder}/config.yaml is damaged on its host", "ask where it was submitted") from error
    return yaml.safe_dump(config, sort_keys=False).encode()
