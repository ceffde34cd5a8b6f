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
# longest row that begins its name; "learner.saved" is one module, "link" is a package and all in it.
_MATHS = "errors random roles memory"
_PURE = "aggregation attacks compression topology selection devices optim privacy data models tasks score"
LAYERS: dict[str, str] = {
    # leaves: the standard library and YAML
    "errors": "",
    "random": "",
    "roles": "",
    "memory": "",
    "score": "",
    "user_code": "",
    "identity": "",
    "files": "errors",
    "registry": "errors files.yaml_text",
    "compat": "errors registry",
    "compat.evaluation": "algorithms",
    "compat.retired": "identity.environment topology link.gathered cluster.staging.checkout",  # reached by old names only
    # pure packages: maths on tensors, no I/O but the files of a dataset
    "aggregation": f"{_MATHS} registry",
    "attacks": f"{_MATHS} registry aggregation data models._shapes",  # triggers are made for a dataset
    "compression": f"{_MATHS} aggregation.kernels",
    "topology": f"{_MATHS} files registry",
    "selection": _MATHS,
    "devices": f"{_MATHS} files.traces files.user_paths",
    "optim": _MATHS,
    "privacy": _MATHS,
    "models": f"{_MATHS} files.user_paths",
    "tasks": f"{_MATHS} score data",
    "data": f"{_MATHS} files models._torchvision models._shapes models.pretrained.preprocessor",  # how to import torchvision; what models pass over
    # the machinery below the algorithms: each knows pure packages, none of the three knows another
    "link": f"{_MATHS} identity.certificates compression topology devices attacks.adversary aggregation.sums",  # attacks act where rows leave and arrive
    "learner": f"{_MATHS} data models optim tasks score attacks.adversary attacks.poisoning aggregation.sums",  # and on labels
    "learner._node_states": "errors record.atomic record.checkpoint",
    "learner.device": "errors identity.gpus cluster.remote.survey",
    "learner.saved": "errors files.preprocessing score models.pretrained models.state_file record.atomic record.plain",
    "record": "errors files.degraded files.phases files.plain_pickle files.wandb_run score",
    "record.inputs": "files.user_paths record.atomic cluster.remote.inputs",  # the standard library only
    "algorithms": f"{_MATHS} registry {_PURE} link learner record",
    # what was asked for
    "spec": "errors files roles registry",
    "config": "errors files roles registry random spec topology privacy.accountant",
    "config.instantiate": "errors registry config.targets models._torchvision",
    # the data plane's way in
    "runtime": f"{_MATHS} registry files identity {_PURE} algorithms link learner record config.instantiate config.bounds config.sizes config.targets",
    "run": "errors record.atomic record.log runtime.process runtime.pool files.starting files.yaml_text",
    "compile_ahead": "aggregation attacks compression cluster.staging.snapshot",
    "warm": "runtime.process runtime.trial_run run data.kept cluster.remote.survey",
    # the control plane
    "cluster.remote": "",  # it runs on hosts that have no kuiper
    "cluster": "errors files roles identity registry spec config",
    "analysis": "errors files registry topology record identity score cluster.runs.ledger cluster.used_code cluster.watch",  # names of jobs lead to their runs
    "analysis.saved_model": "errors files.preprocessing data.table.predict models.pretrained models.state_file learner.saved config.targets config.instantiate",
    "display": "errors files score cluster",
    # both planes in one process; it imports torch only when a job runs
    "in_process": "errors spec cluster display run record.log runtime.process",
    "api": "errors config cluster analysis display in_process",
    "cli": "errors files score registry spec config cluster analysis display in_process record.perf selection topology data.download",
}
EVERYWHERE = ("compat.names", "compat.formats", "compat.configs", "compat.keys", "compat.tokenizers_shim", "user_code", "score.names")
NEVER = {"cluster": {"config.instantiate"}, "cli": {"config.instantiate"}}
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


@pytest.mark.parametrize("package, below", [("runs", "hosts remote files"), ("launchers", "runs hosts remote files")])
def test_the_packages_of_the_cluster_do_not_import_its_commands(package: str, below: str) -> None:
    imported = {one for name in MODULES if name.startswith(f"cluster.{package}.") for one in _imports(name)}
    assert {one.split(".")[1] for one in imported if one.startswith("cluster.")} <= {package, *below.split()}


def test_few_modules_are_outside_packages() -> None:
    assert len(list(ROOT.glob("*.py"))) <= 11


def test_no_files_import_one_another_in_a_circle() -> None:
    try:
        TopologicalSorter({name: _imports(name) - {name} for name in MODULES}).prepare()
    except CycleError as error:
        pytest.fail(f"a circle of imports: {' <- '.join(error.args[1])}")


def test_the_table_names_what_exists_and_has_no_circle() -> None:
    for row, allowed in LAYERS.items():
        assert all(one in MODULES for one in [row, *allowed.split()]), row
    rows = {row: {_row(one) for one in allowed.split()} - {row} for row, allowed in LAYERS.items()}
    TopologicalSorter(rows).prepare()


def _loaded(*imports: str) -> set[str]:
    """What a fresh interpreter has imported after `imports`."""
    code = f"import sys, {', '.join(imports)}; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120)
    assert not done.returncode, done.stderr
    return set(done.stdout.split())


AWAY = {f"cluster.hosts.{name}" for name in ("identities", "transport", "login", "shell", "ssh", "ssh_config")} | {
    "cluster.hosts.openssh", "cluster.hosts.sessions", "cluster.macos", "cluster.trust"}


def test_the_control_plane_runs_without_torch() -> None:
    control = [f"kuiper.{name}" for name in MODULES
               if name.startswith(("cluster.", "cli.", "display.", "spec.")) and not name.endswith("__main__")
               and name not in AWAY]  # for jobs that leave this machine
    assert len(control) > 20
    heavy = {"torch", "torchvision", "sklearn", "matplotlib", "numpy"}
    composing = {"kuiper.spec.arguments", "kuiper.spec.inheritance", "kuiper.spec.repository"}  # imported on demand
    assert not _loaded(*set(control) - composing) & {*heavy, "hydra", "cryptography", "fabric", "psutil"}  # status and stop answer at once
    assert not _loaded("kuiper.config.compose", *composing) & heavy
    assert "torch" not in _loaded("kuiper.selection.testing")
    assert not _loaded("kuiper") & {*heavy, "pandas", "yaml", "kuiper.api"}
    assert not _loaded("kuiper.api", "kuiper.display.notebook") & {"torch", "matplotlib", "pandas", "IPython"}
