"""A repository whose training code reads and writes files of its folder, as its main script would."""

import json
from pathlib import Path

import yaml

from tests.support.jobs import events, share_code
from tests.support.scripts import write_files

MODULE = """
import json, os, time
from pathlib import Path

import torch
from torch.utils.data import TensorDataset

HERE = Path(__file__).parent


def data(users=2, reads=(), saves=False, lists=None, tries=()):
    '''Use the stored split. If there is none, draw one and keep it.'''
    file = HERE / "splits" / f"users_{users}.json"
    if not file.exists():
        file.parent.mkdir(exist_ok=True)
        file.write_text(json.dumps([list(range(user, 40, users)) for user in range(users)]))
    groups = json.loads(file.read_text())
    extra = sum(int(Path(*name.split(":")).read_text()) for name in reads)
    extra += sum(int(path.read_text()) for path in Path(lists).glob("*.txt")) if lists else 0
    extra += sum(int(open(name.replace(":", "/")).read()) for name in tries if os.path.exists(name.replace(":", "/")))
    if saves:
        assert not os.path.exists("save/model.txt") and not (HERE / "beside.out").exists()
        Path("save", "model.txt").write_text("trained")
        (HERE / "beside.out").write_text("written")
    x = torch.arange(160.0).reshape(40, 4).sin()
    y = torch.arange(40) % 2
    return TensorDataset(x, y), TensorDataset(x[: 10 + extra], y[: 10 + extra]), dict(enumerate(groups))


def samples(output, y):
    return len(y)


def gated(step, steps):
    '''Write a file in round 2, and need it later. Wait there while the file that $GATE names exists.'''
    if os.environ.get("GATE") and step >= 2:
        with open("rounds.txt", "a") as file:
            file.write(f"{step} ")
        while os.path.exists(os.environ["GATE"]):
            time.sleep(0.02)
    return 1.0
"""
STORED = [[0, 1, 2], [3, 4, 5, 6, 7]]
"""The published split. A drawn one has 20 samples per client."""
CONF = {
    "partition": "natural", "model": "mlp", "num_workers": 2, "batch_size": 4, "rounds": 2, "eval_interval": 1,
    "algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1, "local_epochs": 1}}, "metrics": {"samples": {"_target_": "mine.samples"}},
}  # fmt: skip


def repository(folder: Path, arguments: dict | None = None, job_conf: dict | None = None, code: str = ".", **keys) -> Path:
    """Write the module and its split into the subfolder `code`, and the spec beside it. Return the spec."""
    conf = CONF | {"dataset": {"_target_": "mine.data", **(arguments or {})}} | (job_conf or {})
    spec = {"job_name": "job", "mode": "simulate", "log_path": str(folder / "logs"), "allow": ["mine"], **keys, "job_conf": conf}
    write_files(folder / code, {"mine.py": MODULE, "splits/users_2.json": json.dumps(STORED)})
    write_files(folder, {"conf.yml": yaml.safe_dump({key: value for key, value in spec.items() if value is not None}, sort_keys=False)})
    (folder / "save").mkdir(exist_ok=True)
    share_code(folder / "logs")
    return folder / "conf.yml"


def digests(job: dict) -> list[str]:
    return [event["digest"] for event in events(job["run_dir"], "evaluation")]


def read_sum(job: dict) -> int:
    """Return the sum of the numbers in the files of `reads`."""
    return int(events(job["run_dir"], "evaluation")[-1]["samples"]) - 10


def written(job: dict) -> dict[str, str]:
    """Return what is left in a run's work folder."""
    top = Path(job["run_dir"], "work")
    return {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if not path.is_dir()}
