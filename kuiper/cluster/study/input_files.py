"""Compare the input files that an earlier run read with those that a new run would read."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.agent.inputs import MISSING, RECORD, SECONDS, UNKNOWN, fingerprint
from kuiper.agent.protocol import Fingerprint
from kuiper.cluster.files import read_json
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.prepare import data
from kuiper.cluster.prepare.data import sources_of
from kuiper.cluster.prepare.survey import SETUP_TIMEOUT, ask_after_setup
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job, PlacedProcess
from kuiper.errors import HostError
from kuiper.files.user_paths import DEFAULT_ROOT
from kuiper.kinds import kind_of
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.work.folder import data_sources

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


CHANGED, NOT_FOUND, UNCHECKED = "changed", "not found", "could not be checked"
TIMEOUT = SETUP_TIMEOUT + 2 * SECONDS


class InputFiles:
    """The current input files of the jobs of one submit. Each is fingerprinted once per host.

    Args:
        spec: of any of these jobs, for logins and setup commands.
        hosts: on which these jobs would run.
    """

    def __init__(self, spec: Spec, hosts: set[str]) -> None:
        self._spec = spec
        self._hosts = hosts
        self._known: dict[tuple[str, str], Fingerprint] = {}
        self._failed: set[str] = set()
        self._sources = sources_of(spec, hosts)
        self._of_submit: dict[str, list[dict[str, Any]]] = {}
        self._copies: dict[str, dict[str, str]] = {}

    def changes(self, job: Job, config: Mapping[str, Any]) -> dict[str, str]:
        """Return {file: CHANGED, NOT_FOUND or UNCHECKED} for an earlier run of the job that `config` describes."""
        named, shared, found = kind_of(config).inputs, data_sources(config), {}

        def compare(process: PlacedProcess) -> None:
            address = job.host_run(process).address
            if process.host not in self._hosts:  # a simulation that would now run elsewhere
                host = config["processes"][0]["host"]
                address = self._spec.here if host == LOCAL else self._spec.address(host, python="python3")
            outdated = self._outdated(address)
            if outdated and job.origin and self._reads_only_copies(named):  # They are not at their new path yet.
                address, outdated = self._spec.here, {}
            found.update(outdated)
            recorded = self._recorded(job, process)
            read = {key: source for key, source in shared.items() if key in (recorded or ())}
            for key, source in (read | named).items():
                now = self._now(address, source) or Fingerprint(name=key, digest=UNKNOWN, modified=0.0)
                # A script that ran without an entry of `data` may have done something else in its place.
                is_unknown = recorded is None or not (job.kind.records_lookups or key in recorded)
                before = (recorded or {}).get(key)
                if before and key in shared and now["digest"] != before["digest"] and self._study_has(job, key, now):
                    older = self._now(address, {**source, "until": before["modified"]})
                    now = older if older and older["digest"] == before["digest"] else now
                if how := UNCHECKED if is_unknown else _difference(before, now, job.created):
                    found[now["name"] + ("" if address.host == LOCAL else f" on {address.host}")] = how

        if named or shared or self._sources:
            in_parallel(compare, list({process.host: process for process in reversed(job.processes)}.values()))
        return dict(sorted(found.items()))

    def _study_has(self, job: Job, key: str, now: Fingerprint) -> bool:
        """Return True if a job that was submitted together with a run has left a path of `data` as it is now."""
        if job.first not in self._of_submit:
            together = [run for run in ledger.of_names([job.lock], job.project) if run.first == job.first]
            self._of_submit[job.first] = [self._recorded(run, run.processes[0]) or {} for run in together]
        return any(record[key]["digest"] == now["digest"] for record in self._of_submit[job.first] if key in record)

    def _reads_only_copies(self, named: Mapping[str, Mapping[str, Any]]) -> bool:
        """Return True if the inputs that job_conf names lie in `data`, and each path of `data` has one."""
        inputs = [Path(source["path"] or "", part) for source in named.values() for part in source["below"] or [""]]
        within = [{path for path in self._spec.data if each.is_relative_to(path)} for each in inputs]
        return all(within) and set().union(*within) == set(self._spec.data)

    def _outdated(self, address: Address) -> dict[str, str]:
        """Return the paths of `data` whose copies on a host the submit is about to change."""
        if address.host != LOCAL and address.host not in self._copies:
            found = self._copies[address.host] = {}
            for source in self._sources:
                try:
                    found |= {source.label: CHANGED} if data.compare(connect(address), source).files else {}
                except HostError:
                    found[f"{source.label} on {address.host}"] = UNCHECKED
        return self._copies.get(address.host, {})

    def _recorded(self, job: Job, process: PlacedProcess) -> dict[str, Any] | None:
        """Return the record of a process: empty if it wrote none, None if it cannot be read."""
        if collected := read_json(job.paths.process(process.name).folder / RECORD):
            return collected
        if process.host not in self._failed:
            host, path = job.host(process), job.at(process).folder / RECORD
            try:
                return json.loads(host.get(path)) if host.exists(path) else {}
            except HostError:
                self._failed.add(process.host)
            except ValueError:
                return None
        return None

    def _now(self, address: Address, source: Mapping[str, Any]) -> Fingerprint | None:
        """Return a fingerprint as a process on that host would take it; None if the host does not answer."""
        key = address.host, json.dumps(source)
        if key not in self._known and address.host not in self._failed:
            try:
                self._known[key] = self._ask(address, source)
            except HostError, ValueError:
                self._failed.add(address.host)
        return self._known.get(key)

    def _ask(self, address: Address, source: Mapping[str, Any]) -> Fingerprint:
        if address.host == LOCAL and not self._spec.setup_commands:
            return fingerprint(source, DEFAULT_ROOT)
        words = ["inputs", json.dumps(source), DEFAULT_ROOT]
        answer: Fingerprint = ask_after_setup(self._spec, connect(address), words, TIMEOUT).json()
        return answer


def _difference(recorded: Fingerprint | None, now: Fingerprint, submitted: float) -> str:
    """Return how two fingerprints differ; "" if they do not."""
    if UNKNOWN in (now["digest"], recorded and recorded["digest"]):
        return UNCHECKED
    if recorded is None:  # runs before version 0.3.0 have none
        return CHANGED if now["modified"] > submitted else ""
    if recorded["digest"] == now["digest"]:
        return ""
    return NOT_FOUND if now["digest"] == MISSING else CHANGED
