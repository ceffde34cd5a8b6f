"""Find or build the virtual environment of a spec on a host.

An environment lies beside the snapshots of code, and is leased and cleaned like them. Its name is a digest of its
recipe, which has everything that decides its content.
"""

import hashlib
import json
import secrets
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any

from kuiper.agent.builds import ORDER, Failed
from kuiper.agent.protocol import BuildOrder, BuildResult, BuildState
from kuiper.agent.supervisor import with_setup
from kuiper.agent.survey import PREFIX
from kuiper.cluster.hosts.agent import carried
from kuiper.cluster.hosts.host import Host
from kuiper.cluster.hosts.parallel import Session
from kuiper.cluster.launchers.choice import launcher_of, request_of
from kuiper.cluster.prepare.data import Source, copy
from kuiper.cluster.prepare.packages import Packages
from kuiper.cluster.prepare.python_archive import python_archive
from kuiper.cluster.prepare.survey import (
    Facts,
    NoInterpreter,
    ask,
    chooses_python,
    code_folder_name,
    environment,
    survey,
)
from kuiper.cluster.prepare.torch_builds import cuda_builds, index_of, why_no_wheel
from kuiper.cluster.prepare.wheels import Wheels
from kuiper.errors import HostError, Unreachable

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

BUILD_SECONDS = str(6 * 3600)
NAME_BUILD = "name the build in the spec, such as `environment: {torch: cu126}`"
GET_PYTHON = (
    "install Python {} there with its venv module (on Debian and Ubuntu, the package python3-venv), or install uv "
    "there; `python:` or setup_commands can choose an interpreter that is not on PATH"
)


class HostEnvironment:
    """The environment of a spec on one host.

    Args:
        config: the resolved configuration of one of its jobs.
        facts: the host's survey, with its system.

    Raises:
        HostError: no build of torch supports the host's GPUs.
    """

    def __init__(self, spec: Spec, config: Mapping[str, Any], packages: Packages, host: Host, facts: Facts) -> None:
        self._spec, self._config, self._packages, self._host, self._facts = spec, config, packages, host, facts
        request = request_of(spec.launcher)
        wants_gpus = config["conf"]["device"] == "cuda" or request.may_have_gpus
        # A login node's driver says nothing about the compute nodes, and asking one takes a job. So the recipe names
        # the nodes, and one is asked only when the environment is built.
        self._asks_node = bool(packages.pins and spec.launcher and wants_gpus and spec.environment.torch == "auto")
        self._recipe: dict[str, Any] = {
            "system": facts["system"],
            "python": facts["executable"] if chooses_python(spec, host.name, facts) else "",
            "torch": request.node_kind if self._asks_node else self._builds(None if spec.launcher else facts["nvidia"]),
            "requirements": packages.requirements,
            "libraries": packages.libraries,
            "pins": packages.pins,
        }
        digest = hashlib.sha256(json.dumps(self._recipe, sort_keys=True).encode()).hexdigest()[:16]
        own = PurePosixPath(facts["base"], code_folder_name(spec, host.name), PREFIX + digest)
        fitting = [PurePosixPath(path) for path, recipe in facts["environments"].items() if self._suits(recipe)]
        self.is_built = bool(fitting)
        self.folder = own if own in fitting or not fitting else fitting[0]

    def survey(self, **options: Any) -> Facts:
        """Survey the host with the interpreter of the built environment."""
        python = str(self.folder / "bin" / "python")
        try:
            facts = survey(
                self._spec, self._host, self._facts["base"], agent=self._facts["path"], python=python, **options
            )
        except NoInterpreter as error:
            remedy = (
                f"remove {self.folder} there; if hosts with different Pythons share it, give them one with `python:`"
            )
            raise HostError(error.message, remedy) from error
        return {**facts, "environment": str(self.folder)}

    def _suits(self, recipe: Mapping[str, Any]) -> bool:
        """Return True if a recipe differs from ours only by additional libraries."""
        ours = self._recipe
        return (
            all(recipe.get(key) == ours[key] for key in ours.keys() - {"libraries", "pins"})
            and set(recipe["libraries"]) >= set(ours["libraries"])
            and recipe["pins"].items() >= ours["pins"].items()
        )

    def _builds(self, nvidia: Mapping[str, Any] | None) -> list[str]:
        """Return the acceptable builds of torch for a driver; [] stands for the default build of the index."""
        chosen = self._spec.environment.torch if self._packages.pins else "default"
        if chosen != "auto" or nvidia is None:
            return [] if chosen == "default" else ["cpu" if chosen == "auto" else chosen]
        if builds := cuda_builds(nvidia["driver"], nvidia["capabilities"]):
            return builds
        capabilities = ", ".join(map(str, nvidia["capabilities"])) or "unknown"
        raise HostError(
            f"{self._host.name}: no build of torch supports the NVIDIA driver {nvidia['driver']} with GPUs of compute "
            f"capability {capabilities}",
            "update the driver, or write `environment: {torch: cpu}`",
        )

    def _node_driver(self, session: Session) -> Mapping[str, Any]:
        """Ask a compute node for its driver, in a short job."""
        name = self._host.name
        session.report("asking a compute node for its NVIDIA driver", name)
        through = launcher_of(self._spec.address(name)).probe_command(self._config)
        reason = "the launcher cannot run a command there"
        try:
            if through:
                node = survey(
                    self._spec, self._host, self._facts["base"], through=through, agent=self._host.python, system=True
                )
                if node["nvidia"]:
                    driver: Mapping[str, Any] = node["nvidia"]
                    return driver
                reason = "nvidia-smi finds none there"
        except HostError as error:
            reason = error.message.removeprefix(f"{name}: ")
        raise HostError(f"{name}: the NVIDIA driver of the compute nodes is not known: {reason}", NAME_BUILD)

    def build(self, session: Session) -> None:
        """Build the environment, with uv, Python or wheels from this machine where the host needs them.

        Raises:
            HostError: it cannot be built; nothing of it is left.
        """
        options, host = self._spec.environment, self._host
        builds = self._builds(self._node_driver(session)) if self._asks_node else self._recipe["torch"]
        work = self.folder.with_name(f".{self.folder.name}.{secrets.token_hex(4)}")
        order: BuildOrder = {
            "folder": str(self.folder), "recipe": self._recipe, "pythons": self._packages.pythons,
            "builds": {build: index_of(build, options.torch_index) for build in builds},
            "download": options.download != "submitter", "wheels": str(work.with_suffix(".wheels")),
        }  # fmt: skip
        supplied: list[str] = []
        lost = False
        try:
            with session.turn(host, self.folder.parent):
                while not (result := self._run(work, order, session)).get("ready"):
                    if "error" in result:
                        raise HostError(
                            f"{host.name}: cannot build the environment: {result['error']}",
                            "correct `requirements`, or install the same packages on this machine first, so that "
                            "their versions are known to fit; see docs/cluster.md#troubleshooting",
                        )
                    self._supply(result, work, order, supplied, session)
        except Unreachable:
            lost = True  # the build goes on, and the next command waits for it
            raise
        finally:
            with suppress(HostError):
                if not lost:
                    ask(host, ["builds", "cancel", str(work)], "end the installation")

    def _run(self, work: PurePosixPath, order: BuildOrder, session: Session) -> BuildResult:
        """Run the builder after the setup commands, which may set a proxy or load a Python; return its result."""
        spec, host, doing = self._spec, self._host, "build the environment"
        host.put(json.dumps(order).encode(), work / ORDER, 0o600)
        builder = [host.python, "-I", *carried(["builder", str(work)])]
        choose = not spec.python_of(host.name)
        # `trial` also ends the installer's processes when the build is cancelled.
        words = [
            host.python,
            "-I",
            *carried(["trial", BUILD_SECONDS, *with_setup(spec.setup_commands, builder, choose)]),
        ]
        ask(host, ["builds", "start", str(work), *words], doing, env=environment(spec))
        step = ""
        state: BuildState
        while "result" not in (state := ask(host, ["builds", "watch", str(work), step], doing)):
            session.check()
            if state["step"] != step:
                step = state["step"]
                session.report(step, host.name)
        return state["result"]

    def _supply(
        self, lack: BuildResult, work: PurePosixPath, order: BuildOrder, supplied: list[str], session: Session
    ) -> None:
        """Send what the builder lacks, uv, Python or the packages, and add it to the order."""
        name, needs, why = self._host.name, lack["needs"], lack["why"]
        remedy = GET_PYTHON.format(self._packages.pythons[0])
        if needs == "wheels":
            why = f"it cannot download the packages: {why}" if why else "environment.download is submitter"
            remedy = "see docs/cluster.md#troubleshooting"
            python, libc = lack["markers"]["python_version"], self._facts["system"]["libc"]
            if known := why_no_wheel(self._packages.pins["torch"], list(order["builds"]), python, libc):
                why, remedy = f"{why}\n{known[0]}", known[1]
        if needs in supplied or self._spec.environment.download == "host":
            raise HostError(f"{name}: {why}", remedy)
        supplied.append(needs)
        report = partial(session.report, host=name)
        if lack["why"]:
            session.report(f"note: {name} gets {needs} from this machine, because {why.splitlines()[0]}")
        try:
            if needs == "uv":
                wheel = Wheels(self._facts["system"], self._packages.pythons[0], report).uv()
                source = Source.of_files("uv", str(work / "tools"), [wheel])
            elif needs == "python":
                archive = python_archive(lack["downloads"], self._facts["system"]["machine"])
                source = Source.of_files("Python", str(work / "archive"), [archive])
            else:
                wheels = Wheels(self._facts["system"], lack["markers"]["python_version"], report)
                files, order["sent"] = wheels.all_of(self._packages, order["builds"], lack["markers"])
                source = Source.of_files("wheels", order["wheels"], files)
        except Failed as error:
            session.check()
            raise HostError(f"{name}: {why}\nthis machine cannot download {needs} for it: {error}", remedy) from error
        report(f"{needs}: {copy(self._host, source, session)}")
