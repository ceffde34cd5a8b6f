"""Every Python file of docs/tutorial.md runs on a GPU, and gives the results of the CPU."""

import re
import runpy
import sys

import numpy as np
import pytest
import torch
import yaml

from tests.cuda.jobs import assert_like_on_cpu
from tests.support.jobs import events
from tests.support.pages import blocks

PAGE = "docs/tutorial.md"
SETTINGS = {
    "port.py": {},
    "port.py with its server and evaluate": {"server_update": {"_target_": "port.server"}, "evaluate": {"_target_": "port.evaluate"}},
    "momentum.py": {"local_update": {"_target_": "momentum.Client", "lr": 0.1}},
    "personal.py": {"local_update": {"_target_": "personal.client", "lr": 0.1}, "personal_model": {"_target_": "personal.load_own"},
                    "client_holdout": 0.25, "evaluate": {"_target_": "port.evaluate"}},
}
"""The changes to port.yml that the page describes, by the file that they run."""


def name_of(text):
    named = re.match(r"# (\w+\.\w+)\n", text)
    return named and named[1]


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A folder with the files of the page."""
    for _, text in blocks(PAGE):
        if name_of(text):
            (tmp_path / name_of(text)).write_text(text)
    monkeypatch.setattr(sys, "argv", ["fed.py"])
    monkeypatch.syspath_prepend(tmp_path)
    return tmp_path


def test_no_snippet_is_left_out():
    snippets = [name_of(text) for language, text in blocks(PAGE) if language == "python"]
    assert set(snippets) == {"fed.py", *(name.split()[0] for name in SETTINGS)}


def test_the_script(folder, monkeypatch):
    weights = {}
    for device in ("cpu", "cuda"):
        monkeypatch.setattr(sys, "argv", ["fed.py", "--rounds", "2", "--device", device])
        np.random.seed(0)
        torch.manual_seed(0)
        weights[device] = runpy.run_path(str(folder / "fed.py"), run_name="__main__")["model"].state_dict()
    assert all(each.is_cuda for each in weights["cuda"].values())
    torch.testing.assert_close(weights["cuda"], weights["cpu"], check_device=False, rtol=0, atol=1e-5)


@pytest.mark.parametrize("name", SETTINGS)
def test_a_port(name, folder):
    spec = yaml.safe_load((folder / "port.yml").read_text())
    spec["allow"] += ["momentum", "personal"]
    spec["job_conf"] |= {"rounds": 2} | SETTINGS[name]
    (folder / "port.yml").write_text(yaml.safe_dump(spec))
    on_gpu = assert_like_on_cpu(folder, spec=folder / "port.yml")
    assert events(on_gpu, "evaluation")[-1]["top_1"] == pytest.approx(events(folder / "cpu", "evaluation")[-1]["top_1"])
