"""Imports go down the layers only, without a circle, and the control plane runs without torch."""

from __future__ import annotations

import ast
import subprocess
import sys
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

import kuiper

ROOT = Path(kuiper.__file__).parent

# A row may import itself and what stands beside it, and nothing else of kuiper. A module belongs to the
# longest row that begins its name; "config.build" is one module, "link" is a package and all in it.
_MATHS = "errors random roles"
_PURE = "aggregation attacks compression topology selection devices optim data models tasks score"
LAYERS: dict[str, str] = {
    # leaves: the standard library and YAML
    "errors": "",
    "random": "",
    "roles": "",
    "phases": "",
    "certificates": "",
    "code_digest": "",
    "environment": "",
    "plain_pickle": "",
    "yaml_text": "",
    "files": "errors plain_pickle",
    "traces": "errors files",
    "score": "",
    "registry": "errors yaml_text",
    "arguments": "errors",
    "compat": "errors registry",
    "compat.evaluation": "algorithms",
    "compat.retired": "environment topology link.gathered cluster.staging.checkout",  # reached by old names only
    "user_paths": "errors",
    # pure packages: maths on tensors, no I/O but the files of a dataset
    "aggregation": f"{_MATHS} registry arguments",
    "attacks": f"{_MATHS} registry arguments aggregation",
    "compression": f"{_MATHS} aggregation.kernels",
    "topology": f"{_MATHS} files registry",
    "selection": _MATHS,
    "devices": f"{_MATHS} traces user_paths",
    "optim": _MATHS,
    "models": f"{_MATHS} user_paths",
    "tasks": f"{_MATHS} score data",
    "data": f"{_MATHS} files plain_pickle user_paths models._torchvision models._shapes models.pretrained.preprocessor",  # how to import torchvision; what models pass over
    # the machinery below the algorithms: each knows pure packages, none of the three knows another
    "link": f"{_MATHS} certificates compression topology devices attacks.adversary aggregation.sums",  # attacks act where rows leave and arrive
    "learner": f"{_MATHS} data models optim tasks attacks.adversary aggregation.sums",  # and on labels
    "learner.saved": "errors score models.pretrained config.targets config.instantiate record.atomic record.plain",
    "record": "errors phases plain_pickle score",
    "record.inputs": "user_paths record.atomic cluster.remote.inputs",  # the standard library only
    "algorithms": f"{_MATHS} registry {_PURE} link learner record",
    # what was asked for
    "spec": "errors files roles registry user_paths plain_pickle",
    "config": "errors files registry random spec topology user_paths yaml_text",
    # the data plane's way in
    "config.torch_objects": "registry learner optim tasks config.instantiate",
    "config.instantiate": "errors registry config.targets models._torchvision",
    "config.build": f"{_MATHS} registry {_PURE} algorithms link learner record config.instantiate config.torch_objects",
    "run_data": "errors user_paths link.transport.mesh.holding record.data",
    "rollback": "link.transport.attendance",
    "process": f"{_MATHS} registry {_PURE} algorithms link learner record config.build pool rollback run_data code_digest environment",
    "pool": "config.build learner yaml_text",
    "trial": "errors registry data learner record config.build config.bounds config.sizes config.torch_objects trial_run",
    "trial_run": "registry process record",
    "run": "errors record.atomic record.log process pool yaml_text",
    "compile_ahead": "aggregation attacks compression",
    "warm": "process run data.kept",
    # the control plane
    "cluster.remote": "",  # it runs on hosts that have no kuiper
    "cluster": "errors files phases traces roles user_paths code_digest environment certificates registry spec config yaml_text",
    "analysis": "errors files yaml_text registry topology record code_digest environment score learner.saved cluster.runs.ledger",  # names of jobs lead to their runs
    "api": "errors config cluster analysis cli.cells cli.follow cli.notebook cli.output",
    "cli": "errors files traces phases score registry spec config cluster analysis record.perf selection topology user_paths data.download",
}
EVERYWHERE = ("compat.names", "compat.formats", "compat.configs", "compat.tokenizers_shim")
NEVER = {"cluster": {"config.build", "config.instantiate", "config.torch_objects"}, "cli": {"config.build", "config.instantiate", "config.torch_objects"}}
"""Modules of a package that a row may import otherwise: those that bring torch."""


TRAVELS = "cluster.remote"
"""The folder that is sent to hosts: a program of its own, under any name, so its files import each other relatively."""


def _modules() -> dict[str, Path]:
    named = {}
    for path in ROOT.rglob("*.py"):
        parts = path.relative_to(ROOT).with_suffix("").parts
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
            assert bool(node.level) <= name.startswith(f"{TRAVELS}."), f"{name}: write imports in full"
            module = ".".join(filter(None, [f"kuiper.{TRAVELS}" if node.level else "", node.module]))
            for alias in node.names:
                below = f"{module}.{alias.name}"
                found.add(below if below.removeprefix("kuiper.") in MODULES else module)
    return {one.removeprefix("kuiper.") for one in found if one.startswith("kuiper.")}


def _row(name: str) -> str:
    """The row of the table that a module belongs to."""
    rows = [row for row in LAYERS if name == row or name.startswith(f"{row}.")]
    assert rows, f"kuiper.{name} has no row in the table of layers"
    return max(rows, key=len)


@pytest.mark.parametrize("name", sorted(name for name in MODULES if name))
def test_imports_go_down_the_layers(name: str) -> None:
    row = _row(name)
    allowed = [row, *EVERYWHERE, *LAYERS[row].split()]
    for imported in _imports(name):
        assert imported not in NEVER.get(row, ()), f"kuiper.{name} imports kuiper.{imported}, which brings torch"
        assert any(imported == one or imported.startswith(f"{one}.") for one in allowed), (
            f"kuiper.{name} ({row}) imports kuiper.{imported}; it may import {', '.join(allowed)}")


def test_no_files_import_one_another_in_a_circle() -> None:
    try:
        TopologicalSorter({name: _imports(name) - {name} for name in MODULES}).prepare()
    except CycleError as error:
        pytest.fail(f"a circle of imports: {' <- '.join(error.args[1])}")


def test_the_table_names_what_exists_and_has_no_circle() -> None:
    for row, allowed in LAYERS.items():
        assert all(one in MODULES for one in [row, *allowed.split()]), row
    rows = {row: {_row(one) for one in allowed.split()} - {row} for row, allowed in LAYERS.items()}
    rows["config"] -= {"config.build"}
    TopologicalSorter(rows).prepare()


def _loaded(*imports: str) -> set[str]:
    """What a fresh interpreter has imported after `imports`."""
    code = f"import sys, {', '.join(imports)}; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120)
    assert not done.returncode, done.stderr
    return set(done.stdout.split())


AWAY = {f"cluster.hosts.{name}" for name in ("identities", "transport", "login", "shell", "ssh", "ssh_config")} | {
    "cluster.trust"}


def test_the_control_plane_runs_without_torch() -> None:
    control = [f"kuiper.{name}" for name in MODULES
               if name.startswith(("cluster.", "cli.", "spec.")) and not name.endswith("__main__")
               and name not in AWAY]  # for jobs that leave this machine
    assert len(control) > 20
    heavy = {"torch", "torchvision", "sklearn", "matplotlib", "numpy"}
    composing = {"kuiper.spec.arguments", "kuiper.spec.inheritance", "kuiper.spec.repository"}  # imported on demand
    assert not _loaded(*set(control) - composing) & {*heavy, "hydra", "cryptography", "fabric"}  # status and stop answer at once
    assert not _loaded("kuiper.config.compose", *composing) & heavy
    assert "torch" not in _loaded("kuiper.selection.testing")
    assert not _loaded("kuiper") & {*heavy, "pandas", "yaml", "kuiper.api"}
    assert not _loaded("kuiper.api", "kuiper.cli.notebook") & {"torch", "matplotlib", "pandas", "IPython"}
