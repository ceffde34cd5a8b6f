"""The jobs of a submitted study take the right cards. Their processes find stand-ins for GPUs, then train on the CPU."""

import uuid
from pathlib import Path

import pytest

from tests.support.jobs import manager, write_spec

pytestmark = pytest.mark.usefixtures("cold")

JOB = {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": "softmax", "steps": 1}
SITE = """
import functools, os, sys, time
from pathlib import Path

if "kuiper.run" in sys.orig_argv:
    import torch

    taken = Path(__file__).with_name("taken")
    cards = functools.cache(lambda: os.environ["CUDA_VISIBLE_DEVICES"].split(","))  # CUDA reads the mask once
    torch.cuda.is_available, torch.cuda.device_count = lambda: bool(cards()), lambda: len(cards())
    torch.cuda.set_device = lambda index: (taken / os.environ["KUIPER_RUN"]).write_text(cards()[index])
    torch.cuda.get_arch_list = list
    from kuiper.runtime import process

    def device_of(*arguments, choose=process.device_of):
        choose(*arguments)
        torch.cuda.is_available = lambda: False
        while len(os.listdir(taken)) < 2:  # until both jobs have a card
            time.sleep(0.05)
        return "cpu"

    process.device_of = device_of
"""


@pytest.mark.parametrize("named", [False, True], ids=["any GPU", "GPUs 1 and 2"])
def test_two_jobs_take_two_cards_of_the_mask(named: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    site, cards = tmp_path / "site", [f"GPU-{uuid.uuid4()}" for _ in range(3)]
    (site / "taken").mkdir(parents=True)
    (site / "sitecustomize.py").write_text(SITE)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", ",".join(cards))
    study = {"grid": {"seed": [1, 2]}} | ({"on_workers": True} if named else {"parallel": 2})
    where = {"worker_ips": [{"host": "localhost", "gpus": [1, 2]}]} if named else {"mode": "simulate"}
    setup = [f'export PYTHONPATH="$PYTHONPATH:{site}"']
    spec = write_spec(tmp_path, "cards", JOB, 0, study=study, setup_commands=setup, limits={"duration": "2m"}, **where)
    done = manager("submit", str(spec), "--follow")
    assert done.returncode == 0, done.stdout + done.stderr
    assert {path.read_text() for path in (site / "taken").iterdir()} == set(cards[1:] if named else cards[:2])
