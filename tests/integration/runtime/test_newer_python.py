"""Jobs are not disturbed by lazy annotations, nor by the leak check of the CUDA build's Triton."""

import subprocess
import sys

from tests.support.jobs import ROOT, events
from tests.support.simulating import simulate

SOURCE = """
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from torch import Tensor

def mean(updates: Tensor, f: int) -> Tensor:
    return updates.mean(0)
"""
CONF = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 2}


def test_the_users_annotations_may_name_what_is_never_imported(tmp_path):
    (tmp_path / "annotated.py").write_text(SOURCE)
    own = simulate(tmp_path, CONF | {"aggregator": {"_target_": "annotated.mean"}}, allow=["annotated"])
    built_in = simulate(tmp_path / "average", CONF | {"aggregator": "average"})
    assert abs(events(own, "evaluation")[-1]["loss"] - events(built_in, "evaluation")[-1]["loss"]) < 1e-6


def test_a_command_that_has_loaded_the_compiler_exits_quietly():
    program = "import torch._dynamo\nfrom kuiper.cli import main\nmain()"
    done = subprocess.run([sys.executable, "-c", program, "--version"], cwd=ROOT, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
