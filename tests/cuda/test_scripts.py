"""Scripts on the two cards, judged by the world size and the card that each rank really uses."""

import re
import sys

import pytest

from tests.cluster.conftest import slurm_lab_or_skip
from tests.support.scripts import output, project, submitted

REPORT = """
import os
import torch
import torch.distributed as dist

def report(tensor):
    card = torch.cuda.get_device_properties(tensor.device).uuid
    os.write(1, f"\\nrank {dist.get_rank()} of {dist.get_world_size()} on {card} has {tensor.sum().item():.4f}\\n".encode())
"""
DDP = REPORT + """
torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1, bias=False).cuda())
model(torch.full((1, 1), dist.get_rank() + 1.0, device="cuda")).sum().backward()
report(model.module.weight.grad)
dist.barrier()
os._exit(0)  # Gloo's threads can abort an interpreter that shuts down.
"""
LIGHTNING = REPORT + """
import lightning

start = dist.init_process_group
dist.init_process_group = lambda backend, **options: start("gloo", **options | {"device_id": None})  # The stand-in has no NCCL.

class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1, bias=False)

    def training_step(self, batch):
        return self.layer(batch).sum()

    def on_after_backward(self):
        report(self.layer.weight.grad)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)

lightning.Trainer(max_epochs=1).fit(Model(), torch.utils.data.DataLoader(torch.tensor([[1.0], [2.0]])))
dist.barrier()
os._exit(0)
"""
PYTHON = f"{sys.executable} main.py"
TORCHRUN = f"{sys.executable} -m torch.distributed.run --standalone --nproc-per-node gpu main.py"
STUDY = {"grid": {"seed": [1]}}
RANKS = {"ps_ip": "localhost", "worker_ips": ["localhost"]}
SLURM_RANKS = {"launcher": {"slurm": {"workers": 1, "gpus": 1, "cpus": 1}}}


def assert_two_ranks_on_two_cards(tmp_path, source, script, keys):
    [job] = submitted(project(tmp_path, source, {"command": PYTHON, "scores": []} | script, **keys))
    ranks, sizes, cards, gradients = zip(*sorted(re.findall(r"rank (\d) of (\d) on (\S+) has (\S+)", output("logs", job["run_id"]))))
    assert (ranks, sizes, len(set(cards))) == (("0", "1"), ("2", "2"), 2)
    assert gradients == ("1.5000", "1.5000")  # the mean of the ranks' inputs


@pytest.mark.parametrize(("source", "script", "keys"), [
    (DDP, {}, RANKS), (DDP, {"command": TORCHRUN, "gpus": 2}, {"study": STUDY}), (LIGHTNING, {}, RANKS), (LIGHTNING, {}, {}),
], ids=["ddp ranks", "torchrun in a study", "lightning ranks", "lightning alone"])
def test_a_script_trains_on_both_cards(tmp_path, source, script, keys):
    assert_two_ranks_on_two_cards(tmp_path, source, script, keys)


@pytest.fixture(scope="module")
def node():
    lab = slurm_lab_or_skip(1, cpus=2)
    yield lab
    lab.down()


@pytest.mark.parametrize(("source", "script", "keys"), [
    (DDP, {}, SLURM_RANKS), (LIGHTNING, {}, SLURM_RANKS), (LIGHTNING, {"gpus": 2}, {"launcher": {"slurm": {}}}),
], ids=["ddp ranks", "lightning ranks", "lightning alone"])
def test_a_script_trains_on_both_cards_under_slurm(node, tmp_path, monkeypatch, source, script, keys):
    monkeypatch.setenv("SLURM_CONF", str(node.conf))
    assert_two_ranks_on_two_cards(tmp_path, source, script, keys)
