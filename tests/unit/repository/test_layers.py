"""Imports go down the layers only, without a circle, and the control plane runs without torch."""

import ast
import subprocess
import sys
from collections import defaultdict
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import kuiper
from docs.layers import AGENT, BASE, CLUSTER, LAYERS

ROOT = Path(kuiper.__file__).parent

def _modules() -> dict[str, Path]:
    named = {}
    for path in ROOT.rglob("*.py"):
        parts = path.relative_to(ROOT).with_suffix("").parts
        if parts != ("cluster", "remote", "__main__"):  # a script that only starts the agent
            named[".".join(part for part in parts if part != "__init__")] = path
    return named


MODULES = _modules()


@cache
def _imports(name: str) -> set[str]:
    """Modules of kuiper that a module imports: at its top, inside functions and under TYPE_CHECKING."""
    found: set[str] = set()
    for node in ast.walk(ast.parse(MODULES[name].read_bytes())):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        if isinstance(node, ast.ImportFrom):
            assert bool(node.level) <= name.startswith(f"{AGENT}."), f"{name}: write imports in full"
            module = ".".join(filter(None, [f"kuiper.{AGENT}" if node.level else "", node.module]))
            for alias in node.names:
                below = f"{module}.{alias.name}"
                found.add(below if below.removeprefix("kuiper.") in MODULES else module)
    return {one.removeprefix("kuiper.") for one in found if one.startswith("kuiper.")}


def _row(name: str) -> str:
    """The row of the table that a module belongs to."""
    rows = [row for row in LAYERS if name == row or name.startswith(f"{row}.")]
    assert rows, f"kuiper.{name} has no row in the table of layers"
    return max(rows, key=len)


def _within(name: str, package: str) -> bool:
    return f"{name}.".startswith(f"{package}.")


def test_every_module_imports_only_what_its_layer_allows() -> None:
    wrong = []
    for name in filter(None, MODULES):
        row = _row(name)
        allowed = [*(() if row == AGENT else BASE), *LAYERS[row].imports.split()]
        for imported in _imports(name):
            own = _within(imported, row)
            brings_torch = imported == "config.instantiate" and name.startswith(("cluster.", "cli."))
            if brings_torch or not (own or any(_within(imported, one) for one in allowed)):
                wrong.append(f"{name} ({row}) imports {imported}")
    assert not wrong, "docs/layers.py forbids these imports:\n" + "\n".join(wrong)


def test_the_parts_of_cluster_import_only_later_parts() -> None:
    def place(name: str) -> int:
        return next((at for at, part in enumerate(CLUSTER) if _within(name, f"cluster.{part}")), len(CLUSTER))

    inside = [(name, one) for name in MODULES if name.startswith("cluster.") for one in _imports(name)]
    assert not [(name, one) for name, one in inside if place(one) < place(name)]
    composing = ("config", "identity", "registry")
    assert not [(name, one) for name, one in inside if place(name) > CLUSTER.index("runs") and one.startswith(composing)]
    assert not [(name, one) for name, one in inside if _within(name, "cluster.runs") and one.startswith("config")]


def _circle(graph: dict[str, set[str]]) -> str:
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return " <- ".join(error.args[1])
    return ""


def test_the_entries_of_every_folder_import_each_other_in_one_direction() -> None:
    """Within each folder, a subfolder counts as one node, whichever of its files import or are imported."""
    graph = defaultdict(set)
    for name in MODULES:
        for imported in _imports(name):
            ours, theirs = name.split("."), imported.split(".")
            depth = 1 + sum(ours[:end] == theirs[:end] for end in range(1, len(ours) + 1))
            if depth <= min(len(ours), len(theirs)):
                graph[".".join(ours[:depth])].add(".".join(theirs[:depth]))
    assert "cluster.prepare" in graph["cluster.commands"] and "cluster" in graph["cli"]
    assert not _circle(graph)


def test_no_files_import_one_another_in_a_circle() -> None:
    assert not _circle({name: _imports(name) - {name} for name in MODULES})


def test_the_table_names_what_exists() -> None:
    assert {one for row, layer in LAYERS.items() for one in [row, *layer.imports.split()]} <= MODULES.keys()


def _loaded(*imports: str) -> set[str]:
    """What a fresh interpreter has imported after `imports`."""
    code = f"import sys, {', '.join(imports)}; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120)
    assert not done.returncode, done.stderr
    return set(done.stdout.split())


AWAY = {f"cluster.hosts.{name}" for name in ("transport", "login", "shell", "ssh", "ssh_config")} | {
    "cluster.hosts.openssh", "cluster.macos", "cluster.commands.trust"}


def test_the_control_plane_runs_without_torch() -> None:
    control = [f"kuiper.{name}" for name in MODULES
               if name.startswith(("agent.", "cluster.", "cli.", "display.", "spec.")) and not name.endswith("__main__")
               and name not in AWAY]  # for jobs that leave this machine
    assert len(control) > 20
    heavy = {"torch", "torchvision", "sklearn", "matplotlib", "numpy"}
    composing = {"kuiper.spec.arguments", "kuiper.spec.inheritance", "kuiper.spec.repository"}  # imported on demand
    assert not _loaded(*set(control) - composing) & {*heavy, "hydra", "cryptography", "fabric", "psutil"}  # status and stop answer at once
    assert not _loaded("kuiper.config.compose", "kuiper.config.composition.steps", *composing) & heavy
    assert "torch" not in _loaded("kuiper.selection.testing")
    assert not _loaded("kuiper") & {*heavy, "pandas", "yaml", "kuiper.api"}
    assert not _loaded("kuiper.api", "kuiper.display.notebook") & {"torch", "matplotlib", "pandas", "IPython"}
