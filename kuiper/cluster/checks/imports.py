"""Third-party modules that the processes of a job import, found without importing any."""

from __future__ import annotations

import ast
import re
import sys
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.cluster.checks.fitness import Finding
from kuiper.cluster.checks.survey import Facts
from kuiper.cluster.staging.path_modules import locate
from kuiper.cluster.staging.snapshot import PACKAGE
from kuiper.config import modules, targets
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
"""Those of them that only some jobs import."""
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


def imports_of(spec: Spec, configs: Sequence[Mapping[str, Any]]) -> Imports:
    """Collect the imports of kuiper, of the jobs' choices, and of the user's modules that the jobs name."""
    found, named = Imports(), set()
    for conf in (config.get("conf", {}) for config in configs):
        named |= set(targets.mentioned(conf))
        found.trackers |= {name for name in TRACKERS if name in (conf.get("tracker") or ())}
        for group, choice in conf.items():
            for module in _libraries(choice) if isinstance(choice, Mapping) else ():
                found.required.setdefault(module, f"{group} {choice.get('_name_', '')}".strip())
    built_in = {target for target in named if target.startswith("kuiper.")}
    found.unconfirmed -= {library for target in built_in for library in _named_by(target.rpartition(".")[0])}
    seen: set[tuple[Path, bool]] = set()

    folder = spec.path.parent
    of_user: dict[str, str] = {}

    def visit(dotted: str, by: str, required: bool) -> None:
        parts = dotted.split(".")
        if required:
            found.unconfirmed.discard(parts[0])
        if parts[0] in sys.stdlib_module_names or parts[0] in ("kuiper", *LIBRARIES):
            return
        files = [modules.find(parts[:length], folder)[0] for length in range(1, len(parts) + 1)]
        own = [file for file in files if file and modules.is_own(file, folder)]
        is_own_folder = not any(files) and ((folder / parts[0]).is_dir() or locate(parts[0]))  # without __init__.py
        if not own and not is_own_folder:
            of_user.setdefault(parts[0], by) if required else found.optional.add(parts[0])
        for file in own:
            if file.suffix == ".py" and (file, required) not in seen:
                seen.add((file, required))
                package = parts[: files.index(file) + (file.name == "__init__.py")]
                for name, line, certain in _imported(file, package):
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


def _imported(file: Path, package: list[str]) -> Iterator[tuple[str, int, bool]]:
    """Yield each dotted name that a module imports, its line, and True if the import is unconditional."""
    try:
        tree = modules.parsed(file)
    except (SyntaxError, ValueError):  # reported by the check of the spec, or by the job
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from ((alias.name, node.lineno, node in tree.body) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level <= len(package):
            start = [*package[: len(package) + 1 - node.level]] if node.level else []
            start += [node.module] if node.module else []
            yield from ((".".join([*start, alias.name]), node.lineno, node in tree.body) for alias in node.names)


def import_findings(name: str, facts: Facts, imports: Imports, tracks: bool) -> Iterator[Finding]:
    """Report the modules that a host lacks, apart from torch, which has a check of its own.

    Args:
        tracks: the host runs the first process, which feeds the trackers.
    """
    missing = [module for module in facts["missing"] if module in imports.required and module != "torch"]
    packages = " ".join(LIBRARIES.get(module, module) for module in missing)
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
