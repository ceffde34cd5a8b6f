"""The port in docs/tutorial.md computes what the page's script does. test_readme.py runs the page's commands."""

import re
import runpy
import sys

import numpy as np
import pytest
import torch

from tests.support.jobs import events
from tests.support.pages import blocks
from tests.support.simulating import simulate

SAME_DRAWS = {
    "def data():\n": "def data():\n    fed.np.random.seed(0)\n",
    "def model():\n": "def model():\n    fed.torch.manual_seed(0)\n",
    "selected=5, rounds=20, epochs=2, batch=32": "selected=10, rounds=3, epochs=2, batch=150",
}


@pytest.mark.docs
@pytest.mark.parametrize("own_server", [False, True])
def test_the_port_equals_the_script_if_both_draw_the_same(own_server, tmp_path, monkeypatch, caplog):
    for _, text in blocks("docs/tutorial.md"):
        if named := re.match(r"# (\w+\.\w+)\n", text):
            for old, new in SAME_DRAWS.items():
                text = text.replace(old, new)
            (tmp_path / named[1]).write_text(re.sub(r"# (?=server_update:|evaluate:)", "", text) if own_server else text)
    monkeypatch.setattr(sys, "argv", ["fed.py"])
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("fed", "port"):
        monkeypatch.delitem(sys.modules, name, raising=False)
    np.random.seed(0)
    torch.manual_seed(0)
    script = runpy.run_path(str(tmp_path / "fed.py"), run_name="__main__")
    x, y = script["test_set"].tensors
    outputs = script["model"](x)
    last = events(simulate(spec=tmp_path / "port.yml", overrides=["rounds=3", "algorithm.clients_per_round=10"]), "evaluation")[-1]
    assert last["loss"] == pytest.approx(torch.nn.functional.nll_loss(outputs, y).item(), abs=1e-5)
    assert last["top_1"] == pytest.approx(100 * (outputs.argmax(1) == y).double().mean().item())
    assert not [each.message for each in caplog.records if each.levelname == "WARNING"]
