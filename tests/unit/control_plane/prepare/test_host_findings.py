"""The survey of a host, and the findings for which a submit is refused."""

import re
import venv
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.prepare.findings import common_findings, host_findings, refuse_wrong
from kuiper.cluster.prepare.survey import survey
from kuiper.config.load import load
from kuiper.errors import HostError
from kuiper.spec.job import Spec

WELL: dict[str, Any] = {
    "torch": "2.13.0", "why": "", "capability": "AVX2", "gpus": 4, "architectures": [], "kuiper": "",
    "executable": "/opt/python", "suitable": "/opt/python", "python": "3.14.2", "base": "/home/ann/kuiper", "free": 1 << 40, "place": "",
    "user": "ann", "machine": "x86_64", "cores": 2, "runs": [], "skew": 0.0, "asked": 0.1}  # fmt: skip
FULL = 64 << 10

# what differs from WELL, the verdict, what is said
OF_ONE: dict[str, tuple[dict[str, Any], str, str]] = {
    "no torch": ({"torch": None, "why": "No module named torch"}, "wrong", "/opt/python cannot import torch: No module named torch"),
    "an old python": ({"python": "3.9.18", "suitable": ""}, "wrong", "/opt/python is 3.9.18"),
    "packages": ({"kuiper": "ImportError: yaml"}, "wrong", "/opt/python cannot import kuiper: ImportError: yaml"),
    "no such GPU": ({"gpus": 3}, "wrong", "there is no GPU 3: it has 3"),
    "a GPU outside the mask": ({"gpus": 8, "gpu_mask": "4,5"}, "wrong", "there is no GPU 3: CUDA_VISIBLE_DEVICES=4,5 leaves 2"),
    "a mask of UUIDs": ({"gpus": None, "gpu_mask": "GPU-1a,GPU-2b,GPU-3c,GPU-4d"}, "ok", ""),
    "GPUs and a torch for CPUs": ({"torch": "2.13.0+cpu"}, "wrong", "torch 2.13.0+cpu there cannot use GPUs"),
    "nvidia-smi fails": ({"smi_fails": True}, "warning", "jobs start without checking that a GPU is free"),
    "GPUs that only torch can count": ({"gpus": None}, "ok", ""),
    "a file in the way": ({"place": "/home/ann/kuiper is not a folder"}, "wrong", "/home/ann/kuiper is not a folder"),
    "no room": ({"free": FULL}, "wrong", "has 64 kB free, less than 1152"),
    "little room": ({"free": 1 << 25}, "warning", "GB free in"),
    "another run": ({"runs": ["20260101-000000-0000"]}, "warning", "20260101-000000-0000 (not submitted from this machine) are alive"),
    "an hour ahead": ({"skew": 3600.0}, "warning", "is +3600.0 s from this machine's"),
    "a slow answer": ({"skew": 10.0, "asked": 9.0}, "ok", ""),
    "days behind": ({"skew": -3e5}, "wrong", "is -300000.0 s from this machine's"),
}
SECOND: dict[str, tuple[dict[str, Any], str, str]] = {
    "another torch": ({"torch": "1.13.0"}, "wrong", "is 1.13.0, on other hosts 2.13.0"),
    "another processor": ({"capability": "AVX512"}, "warning", "is AVX512, on other hosts AVX2"),
    "all alike": ({}, "ok", ""),
}


def spec_of(folder: Path, **entry: Any) -> Spec:
    path = folder / "conf.yml"
    path.write_text(yaml.safe_dump({
        "job_name": "job", "ps_ip": "node0", "worker_ips": [{"host": "localhost", **entry}], "log_path": str(folder),
        "exp_path": "~/kuiper", "job_conf": {"algorithm": "parameter_server", "num_workers": 2}}))
    return load(path)


@pytest.mark.parametrize("case", OF_ONE)
def test_what_a_host_has(case: str, tmp_path: Path) -> None:
    changes, verdict, said = OF_ONE[case]
    found = list(host_findings(spec_of(tmp_path, gpus=[1, 3]), "localhost", {**WELL, **changes}))
    notable = [one for one in found if one.verdict != "ok"]
    assert [one.verdict for one in notable] == [verdict] * (verdict != "ok")
    assert all(said in one.detail for one in notable)
    if verdict == "wrong":
        assert notable[0].remedy
        with pytest.raises(HostError, match=re.escape(f"localhost: {notable[0].detail}")):
            refuse_wrong(found)
    else:
        refuse_wrong(found)


@pytest.mark.parametrize("case", SECOND)
def test_what_hosts_must_have_in_common(case: str) -> None:
    changes, verdict, said = SECOND[case]
    found = list(common_findings({"node1": WELL, "node2": {**WELL, **changes}, "node3": WELL}))
    assert [(one.host, one.verdict, one.detail) for one in found] == [("node2", verdict, said)] * (verdict != "ok")
    assert all(one.remedy for one in found)


def says_no(folder: Path) -> str:
    path = folder / "python"
    path.write_text("#!/bin/sh\necho this module is not loaded >&2\nexit 1\n")
    path.chmod(0o755)
    return str(path)


@pytest.mark.parametrize(("python", "said"), [
    (lambda folder: "/opt/none", "localhost: there is no interpreter /opt/none"),
    (says_no, "localhost: .*python failed: this module is not loaded"),
], ids=["none", "broken"])
def test_an_interpreter_that_cannot_be_asked(python: Callable[[Path], str], said: str, tmp_path: Path) -> None:
    with pytest.raises(HostError, match=said) as caught:
        survey(spec_of(tmp_path, python=python(tmp_path)), LocalHost(), "~/kuiper")
    assert caught.value.remedy


def test_an_environment_without_torch_and_a_folder_that_is_a_file(tmp_path: Path) -> None:
    venv.create(tmp_path / "venv", with_pip=False)
    (tmp_path / "occupied").touch()
    spec = spec_of(tmp_path, python=str(tmp_path / "venv" / "bin" / "python"))
    facts = survey(spec, LocalHost(), str(tmp_path / "occupied"))
    assert facts["executable"] == str(tmp_path / "venv" / "bin" / "python")
    wrong = {one.subject: one.detail for one in host_findings(spec, "localhost", facts) if one.verdict == "wrong"}
    assert set(wrong) == {"torch", "disk"}
    assert "cannot import torch: " in wrong["torch"] and "torch" in wrong["torch"] and "occupied is not a folder" in wrong["disk"]
