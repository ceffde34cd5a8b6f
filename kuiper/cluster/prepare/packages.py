"""The third-party modules that a job imports, and the packages that provide them. Nothing is imported to find them."""

import re
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Any

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import Version

from kuiper.agent.pythons import MIN_PYTHON
from kuiper.cluster.prepare.code import PACKAGE
from kuiper.cluster.prepare.findings import Finding
from kuiper.cluster.prepare.own_modules import imports_in, locate
from kuiper.cluster.prepare.survey import Facts, uses_environment
from kuiper.cluster.prepare.torch_builds import OF_TORCH_BUILD, pip_arguments
from kuiper.config import modules, targets
from kuiper.errors import SpecError
from kuiper.results.wandb_run import trackers_of_job
from kuiper.spec.schema import TRACKERS

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

LIBRARIES = {
    "torch": "torch", "torchvision": "torchvision", "numpy": "numpy", "PIL": "pillow", "numba": "numba",
    "llvmlite": "llvmlite", "scipy": "scipy", "networkx": "networkx", "sklearn": "scikit-learn",
    "threadpoolctl": "threadpoolctl", "safetensors": "safetensors", "yaml": "PyYAML", "cryptography": "cryptography",
}  # fmt: skip
"""Package of each module that the data plane depends on. Hosts need none of the control plane's dependencies."""
ON_DEMAND = frozenset({"torchvision", "PIL", "scipy", "networkx", "sklearn"})
"""Libraries that only some jobs import."""
CHANGES_PATH = re.compile(rb"\bsys\.(meta_)?path\b|\baddsitedir\b")


@dataclass
class Imports:
    """Top-level modules of the jobs of a spec.

    Attributes:
        required: those without which a job fails, each with what needs it.
        optional: those that the user's code imports within a function, `if` or `try`.
        trackers: those without which a tracker is turned off.
        unconfirmed: required libraries that no choice is known to import. A host without one gets a warning.
    """

    required: dict[str, str] = field(default_factory=lambda: dict.fromkeys(LIBRARIES, "kuiper"))
    optional: set[str] = field(default_factory=set)
    trackers: set[str] = field(default_factory=set)
    unconfirmed: set[str] = field(default_factory=lambda: set(ON_DEMAND))

    @property
    def checked(self) -> list[str]:
        """Modules to look for on a host."""
        return sorted({*self.required, *self.trackers})


def imports_of(spec: Spec, configs: Sequence[Mapping[str, Any]], beside: Path | None = None) -> Imports:
    """Collect the imports of kuiper, of the jobs' choices, and of the user's modules `beside` the spec, or its copy."""
    found, named = Imports() if spec.needs_torch else Imports(required={}), set()
    for config in configs:
        conf = config.get("conf", {})
        named |= set(targets.mentioned(conf))
        found.trackers |= {name for name in TRACKERS if name in trackers_of_job(config)}
        for group, choice in conf.items():
            for module in _libraries(choice) if isinstance(choice, Mapping) else ():
                found.required.setdefault(module, f"{group} {choice.get('_name_', '')}".strip())
    built_in = {target for target in named if target.startswith("kuiper.")}
    found.unconfirmed -= {library for target in built_in for library in _named_by(target.rpartition(".")[0])}
    seen: set[tuple[Path, bool]] = set()

    folder, copied = beside or spec.path.parent, cache(locate)
    of_user: dict[str, str] = {}

    def visit(dotted: str, by: str, required: bool) -> None:
        parts = dotted.split(".")
        if required:
            found.unconfirmed.discard(parts[0])
        if parts[0] in sys.stdlib_module_names or parts[0] in ("kuiper", *LIBRARIES):
            return
        files = [modules.find(parts[:length], folder)[0] for length in range(1, len(parts) + 1)]
        own = [file for file in files if file and (modules.is_own(file, folder) or copied(parts[0]))]
        is_own_folder = not any(files) and ((folder / parts[0]).is_dir() or copied(parts[0]))  # without __init__.py
        if not own and not is_own_folder:
            of_user.setdefault(parts[0], by) if required else found.optional.add(parts[0])
        for file in own:
            if file.suffix == ".py" and (file, required) not in seen:
                seen.add((file, required))
                package = parts[: files.index(file) + (file.name == "__init__.py")]
                for name, line, certain in imports_in(file, package):
                    waiting.append((name, f"{file.name}:{line}", required and certain))

    waiting = deque((target, f"_target_ {target}", True) for target in sorted(named - built_in))
    while waiting:  # A large package has chains of imports beyond the recursion limit.
        visit(*waiting.popleft())
    if any(CHANGES_PATH.search(file.read_bytes()) for file, _ in seen):  # then only the job can tell what it finds
        found.optional |= of_user.keys()
    else:
        found.required = of_user | found.required
    return found


def _named_by(module: str) -> set[str]:
    """Return the on-demand libraries that one of kuiper's modules imports, or locates with `find_spec`."""
    file = PACKAGE.parent.joinpath(*module.split(".")).with_suffix(".py")
    statements = (
        " ".join(re.findall(r"^ *(?:from|import) .*|find_spec\(.*", file.read_text(), re.M)) if file.is_file() else ""
    )
    return {library for library in ON_DEMAND if library in statements}


def _libraries(choice: Mapping[str, Any]) -> Iterator[str]:
    """Yield the optional libraries that a built-in choice imports."""
    yield from choice.get("_requires_", ())
    if str(choice.get("_target_")).startswith("kuiper.data."):
        yield from ["tokenizers"] if choice.get("tokenizer") else ()
        yield from ["h5py"] if ".h5" in str(choice.get("_files_")) else ()


def import_findings(name: str, facts: Facts, imports: Imports, tracks: bool) -> Iterator[Finding]:
    """Report the modules that a host lacks, apart from torch, which has a check of its own.

    Args:
        tracks: the host runs the first process, which feeds the trackers.
    """
    missing = [module for module in facts["missing"] if module in imports.required and module != "torch"]
    packages = pip_arguments(LIBRARIES.get(module, module) for module in missing)
    remedy = "write `environment: auto` in the spec, or install {} there"
    if facts.get("environment"):
        remedy = "add the package that provides {} to `requirements`"
    if missing and facts["torch"]:
        needs = {module: "" if module in LIBRARIES else f" ({imports.required[module]})" for module in missing}
        detail = f"{facts['executable']} cannot import {', '.join(map(''.join, needs.items()))}"
        if imports.unconfirmed.issuperset(missing):
            yield Finding(name, "imports", "warning", f"{detail}, which some jobs need", remedy.format(packages))
        else:
            yield Finding(name, "imports", "wrong", detail, remedy.format(packages))
    for module in sorted(imports.trackers.intersection(facts["missing"])) if tracks else ():
        detail = f"{facts['executable']} cannot import {module}, so that tracker will be off"
        yield Finding(name, "imports", "warning", detail, remedy.format(module))


NEWER_PYTHONS = 4
"""Releases of Python after the submitter's that a host may use."""


@dataclass(frozen=True)
class Packages:
    """Packages to install on every host.

    Attributes:
        libraries: names of those that the jobs import, without torch.
        requirements: the user's.
        pins: the submitter's version of each of these and of their dependencies, without a build such as +cpu.
        pythons: versions of Python that these releases support, the nearest to the submitter's first.
    """

    libraries: list[str]
    requirements: list[str]
    pins: dict[str, str]
    pythons: list[str]


def packages_of(spec: Spec, imports: Imports) -> Packages:
    """Return the packages for the jobs of a spec. A requirement takes precedence over the submitter's version.

    Raises:
        SpecError: torch is not installed here, or a requirement asks for another version of it.
    """
    if not uses_environment(spec):
        return Packages([], [], {}, [f"3.{sys.version_info.minor}"])
    if _installed("torch") is None:
        raise SpecError("torch is not installed here, and hosts get this machine's version", "run `pip install torch`")
    libraries: set[str] = {canonicalize_name(name) for name in LIBRARIES.values()}
    for module in {*imports.required, *imports.optional, *imports.trackers} - LIBRARIES.keys():
        libraries |= set(_providers(module))
    own = [Requirement(line) for line in spec.environment.requirements]
    installed = dict(_closure([*map(Requirement, sorted(libraries)), *own]))
    pins = {name: Version(found["Version"]).public for name, found in sorted(installed.items())}
    for wanted in own:
        name = canonicalize_name(wanted.name)
        if name not in pins or not (wanted.url or not wanted.specifier.contains(pins[name], prereleases=True)):
            continue
        if name in ("torch", "torchvision"):
            raise SpecError(
                f"{spec.location('requirements')}: requirements has {wanted}, and hosts get this machine's "
                f"{name} {pins[name]}",
                "remove that requirement, or install its version here; environment.torch chooses the build",
            )
        del pins[name]
    supported = [SpecifierSet(",".join(installed[name].get_all("Requires-Python") or ())) for name in pins]
    here = sys.version_info.minor
    minors = sorted(range(MIN_PYTHON[1], here + NEWER_PYTHONS + 1), key=lambda minor: abs(minor - here))
    pythons = [f"3.{minor}" for minor in minors if minor == here or all(f"3.{minor}.99" in one for one in supported)]
    return Packages(sorted(libraries - {"torch"}), list(map(str, own)), pins, pythons)


def dependencies(
    about: metadata.PackageMetadata, extras: Iterable[str], markers: Mapping[str, str] | None = None
) -> Iterator[Requirement]:
    """Yield the requirements of a package on a platform with these environment markers; by default this one."""
    for requirement in map(Requirement, about.get_all("Requires-Dist") or ()):
        marker = requirement.marker
        if marker is None or any(marker.evaluate({**(markers or {}), "extra": extra}) for extra in ("", *extras)):
            yield requirement


def _closure(waiting: list[Requirement]) -> Iterator[tuple[str, metadata.PackageMetadata]]:
    """Yield the installed packages among these requirements and their dependencies."""
    seen = set()
    while waiting:
        wanted = waiting.pop()
        name = canonicalize_name(wanted.name)
        key = name, frozenset(wanted.extras)
        if key not in seen and not name.startswith(OF_TORCH_BUILD) and (about := _installed(name)) is not None:
            seen.add(key)
            yield name, about
            waiting += dependencies(about, wanted.extras)


@cache
def _installed(name: str) -> metadata.PackageMetadata | None:
    """Return the metadata of a package that came from an index.

    One from a folder or a URL is left out: its name may belong to a stranger on a public index.
    """
    try:
        found = metadata.distribution(name)
    except metadata.PackageNotFoundError:
        return None
    by_conda = (found.read_text("INSTALLER") or "").strip() == "conda"  # it records the folder of its own build
    is_known = name in {canonicalize_name(library) for library in LIBRARIES.values()}
    return found.metadata if is_known or by_conda or not found.read_text("direct_url.json") else None


def _providers(module: str) -> list[str]:
    """Return the installed packages that provide a top-level module."""
    name = canonicalize_name(module)
    listed = (metadata.distribution(name).read_text("RECORD") or "") if _installed(name) else ""
    if any(line.startswith((f"{module}/", f"{module}.py")) for line in listed.splitlines()):
        return [name]  # the usual case, which needs no search through all packages
    names = map(canonicalize_name, _packages_by_module().get(module, ()))
    return [name for name in names if _installed(name)]


_packages_by_module = cache(metadata.packages_distributions)
