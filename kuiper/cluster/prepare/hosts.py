"""Prepare the hosts of a submit, in this order:

1. Survey each host and check it against the spec. Nothing is installed yet.
2. Check that the other hosts reach the server.
3. Build the virtual environment and copy the data.
4. Compare torch and the data set between hosts.
5. Install the code. This machine keeps it too, to compare edits with it and to move a job to another host.
"""

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from kuiper.agent.protocol import RECIPE
from kuiper.agent.survey import PREFIX, has_driver, smi
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import Session, in_parallel, on_host
from kuiper.cluster.launchers.choice import launcher_of, request_of
from kuiper.cluster.paths import absolute, code_folder, log_path_of
from kuiper.cluster.prepare.code import Lease, Snapshot, refresh
from kuiper.cluster.prepare.data import copy, data_findings, dataset_findings, sources_of
from kuiper.cluster.prepare.findings import (
    Finding,
    common_findings,
    device_findings,
    host_findings,
    network_findings,
    queue_findings,
    refuse_wrong,
)
from kuiper.cluster.prepare.packages import Packages, import_findings, imports_of, packages_of
from kuiper.cluster.prepare.survey import (
    VERSION,
    Facts,
    chooses_python,
    code_folder_name,
    first_survey,
    surveyed_host,
    uses_environment,
)
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.runs.ledger import HostRun
from kuiper.errors import HostError, KuiperError
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL

if TYPE_CHECKING:
    from kuiper.cluster.prepare.environment import HostEnvironment
    from kuiper.spec.job import Spec

Configs = Sequence[Mapping[str, Any]]
OF_ENVIRONMENT = ("python", "torch", "packages", "imports")
"""Subjects of the findings that building the environment will change."""
SHOWN = ("imports", "device", "orphans")
"""Subjects of the warnings that `submit` prints. `doctor` prints all of them."""


@dataclass(frozen=True)
class PreparedHost:
    """A host that is ready for jobs.

    Attributes:
        code: the folder of the snapshot, which is also the working directory of processes.
        runs: the folder of run directories; None on the submitter's machine, which uses log_path.
        facts: its survey; empty if there was none.
        server_address: the name or address at which other hosts have reached it; "" if none had to.
    """

    address: Address
    code: Path
    runs: PurePosixPath | None = None
    facts: Facts = field(default_factory=Facts, compare=False, repr=False)
    server_address: str = ""

    @classmethod
    def at(cls, address: Address, digest: str, log_path: str) -> PreparedHost:
        """Describe a host with the snapshot of that digest."""
        if address.host == LOCAL:
            return cls(Address(LOCAL, launcher=address.launcher), code_folder(absolute(log_path)) / digest)
        base = PurePosixPath(address.base)
        return cls(address, Path(base / "code" / digest), base / "runs")

    @classmethod
    def of_run(cls, host_run: HostRun, code: Path) -> PreparedHost:
        """Describe the host of an earlier run, with the folder of the code that it ran."""
        here = host_run.address.host == LOCAL
        return cls(host_run.address, code, None if here else log_path_of(PurePosixPath(host_run.run_dir)))

    @property
    def environment(self) -> str:
        """The folder of the virtual environment of its processes; "" if they use none of kuiper's."""
        return str(self.facts.get("environment") or self.facts.get("unbuilt", ""))

    def run_dir(self, run_dir: Path) -> str:
        """Translate a run directory on the submitter to that of the same job on this host."""
        return str(self.runs / run_dir.relative_to(log_path_of(run_dir)) if self.runs else run_dir)

    def install(self, snapshot: Snapshot, lease: Lease, progress: Progress = silent) -> None:
        """Lease the code on this host, and send it if any of it is missing."""
        there = lease.acquire(self.address, self.code)
        if self.address.host == LOCAL:
            snapshot.install_here(self.code)
            return
        there = there and not refresh(connect(self.address), self.code)
        sent = 0 if there else snapshot.install(connect(self.address), PurePosixPath(self.code))
        progress("code is there" if there else f"code sent, {sent >> 10} kB", self.address.host)


def host_names(configs: Configs, device: str = "") -> list[str]:
    """List the hosts of some jobs; with `device`, those that have a process on it."""
    processes = (process for config in configs for process in config["processes"])
    return list(dict.fromkeys(each["host"] for each in processes if not device or each["device"] == device))


def prepare(
    spec: Spec, configs: Configs, snapshot: Snapshot, progress: Progress, lease: Lease
) -> dict[str, PreparedHost]:
    """Make all hosts ready for the jobs of a spec, and return them by name.

    Args:
        configs: the resolved configurations of the jobs.
        lease: keeps `clean` from removing the code and the environments meanwhile.

    Raises:
        HostError: hosts cannot be reached, do not suit the spec, or lack its data. It names each of them.
        KuiperError: there is no space for the code here.
    """
    names_gpus = spec.mode == "cluster" and any(entry.gpus for entry in spec.worker_ips)
    if host_names(configs) == [LOCAL] and not names_gpus and not _may_use_environment_here(spec):
        facts = _inspect_here(spec, configs, progress)
        hosts = {LOCAL: replace(PreparedHost.at(spec.here, snapshot.digest, spec.log_path), facts=facts)}
    else:
        hosts = inspect_hosts(spec, configs, snapshot, progress, lease)

    def install(host: PreparedHost) -> None:
        with on_host(host.address.host):
            host.install(snapshot, lease, progress)

    kept = [] if LOCAL in hosts else [PreparedHost.at(Address(LOCAL), snapshot.digest, spec.log_path)]
    in_parallel(install, [*hosts.values(), *kept])
    return hosts


def _may_use_environment_here(spec: Spec) -> bool:
    """Return True if jobs that a scheduler starts from this machine may run in one of kuiper's environments."""
    if not code_folder_name(spec, LOCAL):
        return False
    return spec.environment.mode == "auto" or any(code_folder(absolute(spec.log_path)).glob(f"{PREFIX}*"))


def _inspect_here(spec: Spec, configs: Configs, progress: Progress) -> Facts:
    """Check what the preflight has left open for jobs on this machine alone. Only those on GPUs need a survey."""
    if spec.setup_commands:  # they may move the data set
        refuse_wrong(dataset_findings(spec, configs[0], {LOCAL: sys.executable}))
    launcher_of(spec.here).reach(connect(spec.here))
    may_have_gpus = request_of(spec.launcher).may_have_gpus if spec.launcher else has_driver() or smi()
    automatic = host_names(configs, "auto")
    named = not spec.launcher and any(one["device"] != "cpu" for config in configs for one in config["processes"])
    if may_have_gpus and (automatic or named):
        with suppress(HostError):  # the job reports it when it starts
            ignores_python = spec.mode == "simulate" and spec.python_of(LOCAL) and not spec.runs_on
            facts = first_survey(spec, LOCAL, system=True, python=sys.executable if ignores_python else "")
            fallbacks = device_findings(spec, LOCAL, facts) if automatic else ()
            for finding in (*fallbacks, *queue_findings(spec, LOCAL, facts)):
                progress(finding.warning)
            return facts
    return Facts()


def inspect_hosts(
    spec: Spec, configs: Configs, snapshot: Snapshot, progress: Progress = silent, lease: Lease | None = None
) -> dict[str, PreparedHost]:
    """Take the first four steps of `prepare`. Without a lease, the third only reports what it would change."""
    provisioner, names = Provisioner(spec, configs, progress, lease, snapshot.beside), host_names(configs)
    session, entry = provisioner.session, str(snapshot.entry)

    def check(name: str) -> Facts:
        launcher_of(spec.address(name)).reach(connect(spec.address(name)))
        session.report("reached", name)
        facts = provisioner.survey(name, file=entry)
        refuse_wrong(provisioner.findings(name, facts))
        return facts

    surveys = session.each(check, names)
    server_addresses, findings = network_findings(spec, configs, surveys)
    refuse_wrong(findings)
    if lease:
        surveys = session.each(lambda name: provisioner.provision(name, surveys[name]), names)
        copies = {}
    else:
        copies = session.each(lambda name: provisioner.data_findings(name, surveys[name]), names)
    refuse_wrong(compare_hosts(spec, configs[0], surveys, [each for own in copies.values() for each in own]))

    hosts = {}
    for name, facts in surveys.items():
        address = spec.address(name, python=facts["path"], base=facts["base"])
        host = PreparedHost.at(address, snapshot.digest, spec.log_path)
        hosts[name] = replace(host, facts=facts, server_address=server_addresses.get(name, ""))
    return hosts


def compare_hosts(
    spec: Spec, config: Mapping[str, Any], surveys: Mapping[str, Facts], earlier: Sequence[Finding]
) -> list[Finding]:
    """Extend findings by comparing torch between hosts, and the data set where the copies of `data` are current."""
    outdated = {each.host for each in earlier if each.subject == "data" and each.verdict != "ok"}
    pythons = {name: facts["path"] for name, facts in surveys.items() if name not in outdated}
    common = common_findings(surveys) if spec.needs_torch else ()
    return [*earlier, *common, *dataset_findings(spec, config, pythons)]


class Provisioner:
    """The steps on a single host that `submit`, `setup`, `plan` and `doctor` share.

    Args:
        lease: the leases of this command; None if it changes nothing on the hosts.
        beside: the folder of the user's modules, if it is not that of the spec.

    Raises:
        InvalidSpec: `data` cannot be read.
    """

    def __init__(
        self,
        spec: Spec,
        configs: Configs,
        progress: Progress = silent,
        lease: Lease | None = None,
        beside: Path | None = None,
    ) -> None:
        self.session = Session(progress)
        self._spec, self._configs, self._lease = spec, configs, lease
        self._imports = imports_of(spec, configs, beside)
        self._sources = sources_of(spec, {entry.host for entry in (*spec.ps_ip, *spec.worker_ips)})
        self._auto_hosts = host_names(configs, "auto")

    def survey(self, name: str, **options: Any) -> Facts:
        """Survey a host with the interpreter that its processes will use, if that exists.

        Returns:
            The facts of `survey`, which takes the options. If the processes use a virtual environment of kuiper's, its
            folder is under "environment", or under "unbuilt" if it has yet to be built.

        Raises:
            HostError: the host cannot be reached, or no environment can be built for it.
        """
        spec = self._spec
        builds = self._builds(name)
        options |= {"modules": self._imports.checked, "system": builds or name in self._auto_hosts}
        facts = first_survey(spec, name, install=builds and bool(self._lease), **options)
        has_own = chooses_python(spec, name, facts) and not set(facts["missing"]) & set(self._imports.required)
        if facts["place"] or not uses_environment(spec) or not (builds or (facts["environments"] and not has_own)):
            return facts
        try:
            environment = self._environment(name, facts)
        except KuiperError:
            if builds:
                raise
            return facts  # `setup` cannot have built one, and the spec does not ask for it
        if environment.is_built and (not self._lease or self._acquire(name, environment)):
            self.session.report(f"environment is there: {environment.folder}", name)
            return environment.survey(**options)
        if builds or environment.is_built:  # `clean` has just removed it
            return {**facts, "unbuilt": str(environment.folder), "torch": None, "why": ""}
        return facts

    def findings(self, name: str, facts: Facts) -> Iterator[Finding]:
        """Check a surveyed host against the spec."""
        tracks = any(config["processes"][0]["host"] == name for config in self._configs)
        found = [*host_findings(self._spec, name, facts), *import_findings(name, facts, self._imports, tracks)]
        if self._builds(name) and not facts["suitable"]:
            found = [one for one in found if one.subject != "python"]
            detail = f"{facts['executable']} is {facts['python']}, which is too old for kuiper"
            yield Finding(name, "python", "warning", detail, f"`submit` and `setup` bring Python {VERSION}")
        if folder := facts.get("unbuilt"):
            yield from (one for one in found if one.subject not in OF_ENVIRONMENT)
            yield Finding(name, "environment", "warning", f"{folder} is not built yet", "`submit` and `setup` build it")
            return
        yield from found
        if name in self._auto_hosts:
            yield from device_findings(self._spec, name, facts)
        if folder := facts.get("environment"):
            yield Finding(name, "environment", "ok", folder)

    def data_findings(self, name: str, facts: Facts) -> list[Finding]:
        """Compare the spec's `data` with the copies on a surveyed host."""
        return list(data_findings(surveyed_host(self._spec, name, facts), self._sources if name != LOCAL else ()))

    def provision(self, name: str, facts: Facts) -> Facts:
        """Give a surveyed host the environment or the Python that it lacks, and copy the data. Return the new facts.

        Raises:
            HostError, SpecError: either step failed, or the host does not suit the spec.
        """
        if "unbuilt" in facts:
            environment = self._environment(name, facts)
            if not self._acquire(name, environment):
                environment.build(self.session)
            facts = environment.survey(modules=self._imports.checked, system=True)
            self.session.report(f"environment is ready: {environment.folder}", name)
        elif self._builds(name) and not facts["suitable"]:
            environment = self._environment(name, facts)
            self._acquire(name, environment)
            environment.build(self.session)
            facts = self.survey(name)
            refuse_wrong(host_findings(self._spec, name, facts))
        self.session.report(f"python {facts['python']}" + (f", torch {facts['torch']}" if facts["torch"] else ""), name)
        findings = list(self.findings(name, facts))
        refuse_wrong(findings)
        for finding in (each for each in findings if each.subject in SHOWN):
            self.session.report(finding.warning)
        for source in self._sources if name != LOCAL else ():
            done = copy(surveyed_host(self._spec, name, facts), source, self.session)
            self.session.report(f"{source.label}: {done}", name)
        return facts

    def _builds(self, name: str) -> bool:
        return self._spec.environment.mode == "auto" and bool(code_folder_name(self._spec, name))

    @cached_property
    def _packages(self) -> Packages:
        return packages_of(self._spec, self._imports)

    def _environment(self, name: str, facts: Facts) -> HostEnvironment:
        from kuiper.cluster.prepare.environment import HostEnvironment  # most submits use no environment

        host = surveyed_host(self._spec, name, facts)
        return HostEnvironment(self._spec, self._configs[0], self._packages, host, facts)

    def _acquire(self, name: str, environment: HostEnvironment) -> bool:
        assert self._lease
        return self._lease.acquire(self._spec.address(name), environment.folder, RECIPE)
