"""The packages of an environment: the spec's keys, the imports of a job, and wheels for other platforms."""

import ast
import re
import shutil
import sys
from importlib import metadata
from pathlib import Path
from typing import Any

import pytest

import kuiper
from kuiper.cluster.prepare.packages import LIBRARIES, Imports, Packages, import_findings, imports_of, packages_of
from kuiper.cluster.prepare.torch_builds import cuda_builds
from kuiper.cluster.prepare.wheels import Wheels
from kuiper.cluster.progress import silent
from kuiper.config.compose import compose
from kuiper.errors import SpecError
from tests.cluster.wheelhouse import only_this, publish, served
from tests.support.provision import CONF, spec_of, write

BUILD_SYSTEM = b'[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
BACKEND = b"import os, shutil\ndef build_wheel(folder, *_, **__): return os.path.basename(shutil.copy('%s', folder))"


@pytest.mark.parametrize(("keys", "mode"), [
    ({}, ""), ({"environment": "auto"}, "auto"), ({"environment": {"torch": "cpu"}}, "auto"),
    ({"requirements": ["einops"]}, "auto"), ({"requirements": ["einops"], "environment": "none"}, "none"),
])
def test_options_and_requirements_imply_an_environment(keys: dict[str, Any], mode: str, tmp_path: Path) -> None:
    assert spec_of(tmp_path, **keys).environment.mode == mode


def test_requirements_files_as_windows_and_pip_write_them(tmp_path: Path) -> None:
    (tmp_path / "more.txt").write_text("lib @ https://example.org/lib.zip#sha256=ab\n")
    text = "# ours\r\n\r\neinops >= 0.8  # why\r\nrich[jupyter]\\\r\n  ==15\r\n-r more.txt\r\n"
    (tmp_path / "requirements.txt").write_bytes(text.encode("utf-8-sig"))
    assert spec_of(tmp_path, requirements=["requirements.txt", "tqdm"]).environment.requirements == (
        "einops>=0.8", "lib @ https://example.org/lib.zip#sha256=ab", "rich[jupyter]==15", "tqdm")


@pytest.mark.parametrize(("keys", "said"), [
    ({"requirements": "absent.txt"}, "absent.txt cannot be read"),
    ({"requirements": ["einops tqdm"]}, "'einops tqdm' is not a requirement"),
    ({"requirements": ["-e ."]}, "has the option -e"),
    ({"requirements": ["x --index-url http://localhost"]}, "has the option --index-url"),
    ({"requirements": ["x-1-py3-none-any.whl"]}, "is a local file"),
    ({"environment": "yes"}, "or auto, or none"),
    ({"environment": {"torch": "cuda"}}, "a CUDA build such as cu126"),
    ({"data": ["~"]}, "cannot be copied"), ({"data": ["/"]}, "cannot be copied"), ({"data": ["~/../x"]}, "cannot be copied"),
])
def test_wrong_values_are_named(keys: dict[str, Any], said: str, tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=said):
        spec_of(tmp_path, **keys)


@pytest.mark.parametrize(("driver", "capabilities", "first"), [
    ("580.65.06", [9.0], ["cu130"]), ("580.65.06", [7.0], ["cu126"]), ("570.26", [12.0], ["cu128"]),
    ("535.104.05", [6.1, 8.6], ["cu126"]), ("470.82.01", [], ["cu118"]), ("418.67", [7.0], []), ("580.65", [6.1, 12.0], []),
])
def test_the_build_suits_the_driver_and_every_gpu(driver: str, capabilities: list[float], first: list[str]) -> None:
    """From NVIDIA's table of minor version compatibility, and the support matrix of PyTorch 2.11."""
    assert cuda_builds(driver, capabilities)[:1] == first


def test_the_table_of_libraries_has_all_that_the_data_plane_imports() -> None:
    control = ("cli", "api", "agent", "cluster", "analysis", "display", "spec", "config")
    imported = set()
    package = Path(kuiper.__file__).parent
    for path in package.rglob("*.py"):
        name = path.relative_to(package).parts[0].removesuffix(".py")
        for node in ast.walk(ast.parse(path.read_bytes())) if name not in control else ():
            if isinstance(node, ast.Import | ast.ImportFrom):
                names = [node.module or ""] if isinstance(node, ast.ImportFrom) else [one.name for one in node.names]
                imported |= {one.partition(".")[0] for one in names}
    by_choice = {"wandb", "tensorboard", "pyarrow", "transformers", "peft", "timm", "datasets", "dp_accounting", "pandas"}
    assert imported - sys.stdlib_module_names - by_choice - {"kuiper"} <= LIBRARIES.keys()


def test_imports_of_choices_and_of_the_users_modules(tmp_path: Path) -> None:
    (tmp_path / "nets").mkdir()
    (tmp_path / "nets/__init__.py").write_text("from . import blocks\ndef net():\n    import late\n")
    (tmp_path / "nets/blocks.py").write_text("import json, first.sub\nfrom .ops import f\ntry:\n    import maybe\nexcept: pass\n")
    (tmp_path / "nets/ops.py").write_text("from second import f\n")
    (tmp_path / "unused.py").write_text("import never\n")
    dataset = {"table": {"train": "/a.parquet", "test": "/b.parquet", "text": "t", "tokenizer": "/t.json"}}
    conf = {**CONF, "model": {"_target_": "nets.net"}, "dataset": dataset, "tracker": "tensorboard"}
    spec = spec_of(tmp_path, allow=["nets", "unused"], job_conf=conf)
    found = imports_of(spec, [compose(spec)])
    assert {module: by for module, by in found.required.items() if module not in LIBRARIES} == {
        "first": "blocks.py:1", "second": "ops.py:1", "pyarrow": "dataset table", "tokenizers": "dataset table"}
    assert (found.optional, found.trackers) == ({"late", "maybe"}, {"tensorboard"})
    (tmp_path / "nets/ops.py").write_text("import sys\nsys.path.append('/opt/lib')\nimport second\n")
    assert {"first", "second"} <= imports_of(spec, [compose(spec)]).optional


@pytest.mark.parametrize(("dataset", "missing", "level"), [
    ("synthetic", "sklearn", "warning"), ("digits", "sklearn", "wrong"), ("synthetic", "yaml", "wrong")])
def test_a_host_is_refused_only_for_libraries_that_the_job_imports(dataset, missing, level, tmp_path: Path) -> None:
    spec = spec_of(tmp_path, job_conf={**CONF, "dataset": dataset})
    facts = {"missing": [missing], "torch": "2.4", "executable": "python3"}
    [finding] = import_findings("node1", facts, imports_of(spec, [compose(spec)]), tracks=False)
    assert finding.verdict == level and missing in finding.detail


def test_remedies_exclude_the_releases_that_the_package_excludes():
    excluded = re.findall(r"([\w-]+)>=[\d.]+,!=([\d.]+)", (Path(__file__).parents[4] / "setup.cfg").read_text())
    assert excluded
    for name, release in excluded:
        module = name.replace("-", "_")
        facts = {"missing": [module], "torch": "2.13.0", "executable": "python3"}
        [finding] = import_findings("node1", facts, Imports(required={module: "a choice"}), tracks=False)
        assert f"'{module}!={release}'" in finding.remedy


def test_pins_are_our_versions_unless_a_requirement_differs(tmp_path: Path) -> None:
    imports = Imports(optional={"dateutil", "not_installed"})
    packages = packages_of(spec_of(tmp_path, requirements=["scipy<1", "rich", "other"]), imports)
    assert "python-dateutil" in packages.libraries and "not-installed" not in packages.libraries
    for name in ("numpy", "sympy", "rich", "pygments", "python-dateutil"):
        assert packages.pins[name] == metadata.version(name)
    assert "+" not in packages.pins["torch"] and not {"scipy", "other", "typer"} & packages.pins.keys()
    assert packages.pythons[0] == f"3.{sys.version_info.minor}"
    with pytest.raises(SpecError, match=r"requirements has torch==1\.0, and hosts get this machine's torch"):
        packages_of(spec_of(tmp_path, requirements=["torch==1.0"]), imports)


def test_wheels_are_for_the_hosts_platform_and_markers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As from a Mac to Linux: the host's markers and tags differ from those of the machine that runs pip."""
    with served(tmp_path / "index") as index:
        for name, value in {**only_this(index), "XDG_CACHE_HOME": str(tmp_path)}.items():
            monkeypatch.setenv(name, value)
        needs = ['there[blas]; platform_machine == "s390x"', 'here; platform_machine != "s390x"']
        for tag in ("cp312-cp312-manylinux_2_28_s390x", "cp312-cp312-manylinux_2_39_s390x", "cp311-cp311-linux_x86_64"):
            publish(index.folder / "cu126", "torch", "2.0+cu126", requires=needs, tag=tag)
        publish(index.folder / "simple", "there", "1", requires=['blas<2; extra == "blas"', 'fft; extra == "fft"'])
        for version in "12":
            publish(index.folder / "simple", "blas", version, tag="cp39-abi3-manylinux2014_s390x")
        built = publish(tmp_path, "plain", "1")  # the index has only its source
        write(tmp_path / "plain-1", {"pyproject.toml": BUILD_SYSTEM, "backend.py": BACKEND % bytes(built)})
        shutil.make_archive(str(index.folder / "simple/plain/plain-1"), "gztar", tmp_path, "plain-1")
        wheels = Wheels({"machine": "s390x", "libc": "glibc 2.31"}, "3.12", silent)
        files, wanted = wheels.all_of(
            Packages(["plain"], ["blas"], {"torch": "2.0"}, []), {"cu126": f"{index.url}/cu126"}, {"platform_machine": "s390x"})
    assert wanted == ["plain", "blas", "torch==2.0+cu126"] and {file.name for file in files} == {
        "torch-2.0+cu126-cp312-cp312-manylinux_2_28_s390x.whl", "there-1-py3-none-any.whl",
        "blas-1-cp39-abi3-manylinux2014_s390x.whl", "plain-1-py3-none-any.whl"}
