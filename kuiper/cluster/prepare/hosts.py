"""Hosts that are ready for jobs: reachable, suitable for the spec, and with the code."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.host import Host
from kuiper.cluster.hosts.parallel import combined, in_parallel
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.cluster.paths import absolute, code_folder, log_path_of
from kuiper.cluster.prepare.code import Lease, Snapshot
from kuiper.cluster.prepare.data import Session, copy, data_findings, sources_of
from kuiper.cluster.prepare.findings import Finding, common_findings, dataset_findings, host_findings
from kuiper.cluster.prepare.packages import import_findings, imports_of
from kuiper.cluster.prepare.survey import Facts, NoInterpreter, chooses_python, code_folder_name, survey
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.remote.survey import PREFIX, RECIPE
from kuiper.cluster.runs.ledger import HostRun
from kuiper.errors import HostError, KuiperError
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL

if TYPE_CHECKING:
    from kuiper.cluster.prepare.packages import Packages
    from kuiper.spec.job import Spec


@dataclass(frozen=True)
class PreparedHost:
    """A host that is ready for jobs.

    Attributes:
        code: the folder of the snapshot, which is also the working directory of processes.
        runs: the folder of run directories; None on the submitter's machine, which uses log_path.
        environment: the folder of the virtual environment of its processes; "" if kuiper has built none.
        facts: its survey; empty if there was none.
    """

    address: Address
    code: Path
    runs: PurePosixPath | None = None
    environment: str = ""
    facts: Facts = field(default_factory=dict, compare=False, repr=False)

    @classmethod
    def at(cls, address: Address, digest: str, log_path: str) -> PreparedHost:
        """Describe a host at an address, with a snapshot of that digest."""
        if address.host == LOCAL:
            return cls(Address(LOCAL, launcher=address.launcher), code_folder(absolute(log_path)) / digest)
        base = PurePosixPath(address.base)
        return cls(address, Path(base / "code" / digest), base / "runs")

    @classmethod
    def of_run(cls, host_run: HostRun, code: Path) -> PreparedHost:
        """Describe the host of an earlier run, with the folder of the code that it ran."""
        here = host_run.address.host == LOCAL
        return cls(host_run.address, code, None if here else log_path_of(PurePosixPath(host_run.run_dir)))

    def run_dir(self, run_dir: Path) -> str:
        """Return the run directory on this host of the job whose run directory on the submitter is `run_dir`."""
        return str(self.runs / run_dir.relative_to(log_path_of(run_dir)) if self.runs else run_dir)


def prepare(
    spec: Spec,
    hosts: Iterable[str],
    config: Mapping[str, Any],
    snapshot: Snapshot,
    progress: Progress,
    lease: Lease,
    others: Sequence[Mapping[str, Any]] = (),
) -> dict[str, PreparedHost]:
    """Connect to every host, at most 32 in parallel, provision and check it, and send the code if it is not there.

    Args:
        config: the resolved configuration.
        lease: the leases of this command; they keep `clean` from removing the code.
        others: the configurations of a study's other jobs.

    Raises:
        HostError: hosts cannot be reached, do not suit the spec, or lack its data; names each of them.
        KuiperError: there is no space for the code here.
    """
    names = list(dict.fromkeys(hosts))
    on_gpus = spec.mode == "cluster" and any(entry.gpus for entry in spec.worker_ips)
    if names == [LOCAL] and not on_gpus and not _may_use_environment_here(spec):  # this interpreter will run the job
        if spec.setup_commands:  # else the preflight has checked the data set
            refuse_wrong(dataset_findings(spec, config, {LOCAL: sys.executable}))
        prepared_hosts = {LOCAL: PreparedHost.at(spec.here, snapshot.digest, spec.log_path)}
        launcher_of(spec.here).reach(connect(spec.here))
    else:
        found = inspect_hosts(spec, names, config, snapshot, progress, lease, others)
        prepared_hosts = {name: prepared for name, (_, prepared) in found.items()}

    def send(name: str) -> None:
        prepared = prepared_hosts[name]
        there = lease.acquire(prepared.address, prepared.code)
        if name == LOCAL:
            snapshot.install_here(prepared.code)
            return
        if not there:
            snapshot.install(connect(prepared.address), PurePosixPath(prepared.code))
        progress("code is there" if there else f"code sent, {len(snapshot.archive) >> 10} kB", name)

    in_parallel(send, names)
    return prepared_hosts


def _may_use_environment_here(spec: Spec) -> bool:
    """Tell if jobs that a batch scheduler starts from this machine may run in an environment of kuiper's."""
    if not code_folder_name(spec, LOCAL):
        return False
    return spec.environment.mode == "auto" or any(code_folder(absolute(spec.log_path)).glob(f"{PREFIX}*"))


def inspect_hosts(
    spec: Spec,
    names: Sequence[str],
    config: Mapping[str, Any],
    snapshot: Snapshot,
    progress: Progress = silent,
    lease: Lease | None = None,
    others: Sequence[Mapping[str, Any]] = (),
) -> dict[str, tuple[Facts, PreparedHost]]:
    """Inspect every host, and compare hosts and their data.

    Args:
        lease: with one, environments are built and data is copied first; without, nothing is changed there.
        others: the configurations of a study's other jobs.

    Raises:
        HostError: hosts cannot be reached or do not suit the spec; names each of them.
    """
    provisioner = Provisioner(spec, [config, *others], progress, lease)
    looks = provisioner.session.each(lambda name: _inspect_host(spec, name, snapshot, provisioner), names)
    found = dict(zip(names, looks, strict=True))
    facts = {name: seen for name, (seen, _) in found.items()}
    pythons = {name: seen["path"] for name, seen in facts.items() if not seen["uncopied"]}
    refuse_wrong([*common_findings(facts), *dataset_findings(spec, config, pythons)])
    return found


def assumed_address(spec: Spec, name: str) -> Address:
    """Return the address of a host as far as it is known without contacting it."""
    if name == LOCAL:
        return spec.here
    known = spec.exp_path.startswith(("/", "~", "$HOME", "${HOME}"))
    return spec.address(name, base=spec.exp_path if known else f"~/{spec.exp_path}")


def _inspect_host(spec: Spec, name: str, snapshot: Snapshot, provisioner: Provisioner) -> tuple[Facts, PreparedHost]:
    """Survey a host and derive its folders.

    Raises:
        HostError: it cannot be reached or does not suit the spec.
    """
    progress = provisioner.session.report
    launcher_of(spec.address(name)).reach(connect(spec.address(name)))
    progress("reached", name)
    facts = provisioner.survey(name, file=str(snapshot.entry))
    progress(f"python {facts['python']}, torch {facts['torch']}", name)
    findings = list(provisioner.findings(name, facts))
    refuse_wrong(findings)
    for each in findings:
        if each.subject == "imports":
            progress(f"warning: {name}: {each.detail}; {each.remedy}")
    copies = provisioner.data(name, facts)
    refuse_wrong(copies)
    facts["uncopied"] = any(each.verdict != "ok" for each in copies)
    found = {"python": facts["path"], "base": facts["base"]}
    address = spec.here if name == LOCAL else spec.address(name, **found)
    prepared = PreparedHost.at(address, snapshot.digest, spec.log_path)
    return facts, replace(prepared, environment=facts.get("environment") or facts.get("unbuilt", ""), facts=facts)


def refuse_wrong(findings: Iterable[Finding]) -> None:
    """Raise HostError with the findings that would make a run fail."""
    wrong = [each for each in findings if each.verdict == "wrong"]
    if wrong:
        raise combined([HostError(f"{each.host}: {each.detail}", each.remedy) for each in wrong])


OF_ENVIRONMENT = ("python", "torch", "packages", "imports")
"""Subjects of findings that building the environment will change."""
FIND_SECONDS = 600.0
FIND_PYTHON = r"""
PATH=$PATH:$HOME/.local/bin:$HOME/.cargo/bin version=$1 install=$2; shift 2
works() { "$1" -I -c 'import sys; assert sys.version_info >= (3, 8); print(sys.executable)' 2> /dev/null; }
for name; do works "$name" && exit; done
command -v uv > /dev/null && cd / || exit
find() { works "$(uv python find --no-project "$version" 2> /dev/null)"; }
find || { [ -n "$install" ] && uv python install "$version" >&2 && find; }
"""
"""Prints an interpreter that can run remote/, for hosts whose python3 is missing or older than that."""
NAMES = tuple(f"python3.{minor}" for minor in range(20, 7, -1))


class Provisioner:
    """Provisions the hosts of a spec, or only reports on them.

    Args:
        configs: the resolved configurations of its jobs.
        lease: the leases of this command; None to change nothing on the hosts.

    Raises:
        InvalidSpec: `data` cannot be read.
    """

    def __init__(
        self, spec: Spec, configs: Sequence[Mapping[str, Any]], progress: Progress = silent, lease: Lease | None = None
    ) -> None:
        self.session = Session(progress)
        self._spec, self._configs, self._lease = spec, configs, lease
        self._imports = imports_of(spec, configs)
        self._sources = sources_of(spec, {entry.host for entry in (*spec.ps_ip, *spec.worker_ips)})

    @cached_property
    def _packages(self) -> Packages:
        from kuiper.cluster.prepare.packages import packages_of  # most submits use no environment

        return packages_of(self._spec, self._imports)

    def survey(self, name: str, **options: Any) -> Facts:
        """Survey a host with the interpreter that its processes will use, after building that if it is due.

        Args:
            options: for `survey`.

        Returns:
            The facts of `survey`, and: environment, its folder, if the processes use one; unbuilt, the folder of one
            that is yet to be built.

        Raises:
            HostError: the host cannot be reached, or the environment cannot be built.
        """
        spec = self._spec
        is_auto = spec.environment.mode == "auto" and bool(code_folder_name(spec, name))
        facts = self._survey(name, **options, system=is_auto)
        is_own = chooses_python(spec, name, facts) and not set(facts["missing"]) & set(self._imports.required)
        if facts["place"] or not (is_auto or (facts["environments"] and not is_own)):
            return facts
        from kuiper.cluster.prepare.environment import HostEnvironment

        host = self.host(name, facts)
        try:
            environment = HostEnvironment(spec, self._configs[0], self._packages, host, facts)
        except KuiperError:
            if is_auto:
                raise
            return facts  # `setup` cannot have built one, and the spec does not ask for it
        folder, is_built = environment.folder, environment.is_built
        if not is_built and not (is_auto and self._lease):
            return {**facts, "unbuilt": str(folder), "torch": None, "why": ""} if is_auto else facts
        if self._lease and not self._lease.acquire(spec.address(name), folder, RECIPE):
            environment.build(self.session)
        both: dict[str, Any] = {"agent": facts["path"], "python": str(folder / "bin" / "python")}
        try:
            inside = survey(spec, host, self._folder(name), **options, **both, modules=self._imports.checked)
        except NoInterpreter as error:
            remedy = f"remove {folder} there; if hosts with different Pythons share it, give them one with `python:`"
            raise HostError(error.message, remedy) from error
        self.session.report(f"environment {'is there' if is_built else 'is ready'}: {folder}", name)
        return {**inside, "environment": str(folder)}

    def _folder(self, name: str) -> str:
        return str(Path(self._spec.log_path).absolute()) if name == LOCAL else self._spec.exp_path

    def _survey(self, name: str, **options: Any) -> Facts:
        """Survey a host with its own interpreter; with another one if its python3 cannot even run the survey."""
        spec, host = self._spec, connect(self._spec.address(name))
        try:
            return survey(spec, host, self._folder(name), **options, modules=self._imports.checked)
        except NoInterpreter as error:
            if spec.python_of(name) or spec.environment.mode == "none":
                raise
            version, install = f"3.{sys.version_info.minor}", "1" if options["system"] and self._lease else ""
            found = host.run(["sh", "-c", FIND_PYTHON, "sh", version, install, *NAMES], FIND_SECONDS)
            if found.code:
                remedy = f"install Python {version} or uv there, or name one: {{host: ..., python: /path/to/python}}"
                raise HostError(f"{error.message}\n{found.err.strip()[-300:]}".strip(), remedy) from error
        python = found.out.strip().splitlines()[-1]
        return survey(spec, host, self._folder(name), **options, agent=python, modules=self._imports.checked)

    def host(self, name: str, facts: Facts) -> Host:
        """Return a host with the interpreter that its survey found."""
        return connect(self._spec.address(name, python=facts["path"], base=facts["base"]))

    def findings(self, name: str, facts: Facts) -> Iterator[Finding]:
        """Check a surveyed host against the spec."""
        tracks = any(config["processes"][0]["host"] == name for config in self._configs)
        found = [*host_findings(self._spec, name, facts), *import_findings(name, facts, self._imports, tracks)]
        if folder := facts.get("unbuilt"):
            yield from (one for one in found if one.subject not in OF_ENVIRONMENT)
            yield Finding(name, "environment", "warning", f"{folder} is not built yet", "`submit` and `setup` build it")
            return
        yield from found
        if folder := facts.get("environment"):
            yield Finding(name, "environment", "ok", folder)

    def data(self, name: str, facts: Facts) -> list[Finding]:
        """Copy the spec's data to a host; without a lease, return what that would do.

        Raises:
            HostError, SpecError: it cannot be copied.
        """
        sources = self._sources if name != LOCAL else []
        if not self._lease:
            return list(data_findings(self.host(name, facts), sources))
        for source in sources:
            self.session.report(f"{source.label}: {copy(self.host(name, facts), source, self.session)}", name)
        return []
