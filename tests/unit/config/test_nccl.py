"""When a job uses NCCL, and when `check` says that it could."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
import torch.distributed as dist

from kuiper.cli.check import check
from kuiper.link.transport import rendezvous


def card(name: str, uuid: str, bus: int | None) -> SimpleNamespace:
    address = {} if bus is None else {"pci_domain_id": 0, "pci_bus_id": bus, "pci_device_id": 0}
    return SimpleNamespace(name=name, uuid=uuid, **address)


@pytest.mark.parametrize(("name", "buses", "hosts", "expected"), [
    ("A100", (1, 2), "aa", "nccl"),
    ("A100", (1, 1), "ab", "nccl"),
    ("A100", (None, None), "aa", "nccl"),
    ("A100 MIG 1g.5gb", (1, 1), "aa", "gloo"),
    ("A100 MIG 1g.5gb", (None, None), "aa", "gloo"),
])
def test_slices_of_one_card_use_gloo(name: str, buses: Any, hosts: str, expected: str, monkeypatch: pytest.MonkeyPatch) -> None:
    store = dist.HashStore()
    store.set("kuiper/gpu/1", "not there yet")
    monkeypatch.setattr(dist, "is_nccl_available", lambda: True)
    for rank in (0, 1):
        monkeypatch.setattr(torch.cuda, "get_device_properties", lambda _, rank=rank: card(name, f"uuid {rank}", buses[rank]))
        monkeypatch.setattr("socket.gethostname", lambda rank=rank: hosts[rank])
        found = rendezvous.agree_on_backend(store, rank, 2, torch.device("cuda", 0))
    assert found == expected


@pytest.mark.parametrize(("top", "conf", "hinted"), [
    ({"worker_ips": ["b:[1,1]"]}, {}, True),
    ({"worker_ips": ["b:1", "c:1"]}, {"device": "cuda"}, True),
    ({"launcher": {"slurm": {"workers": 2, "gpus": 1}}}, {}, True),
    ({"worker_ips": ["b:[0,2]"]}, {}, False),
    ({"worker_ips": ["b:[1]"]}, {}, False),
    ({"worker_ips": ["b:2"]}, {}, False),
    ({"worker_ips": ["b:[1,1]"]}, {"transport": "mesh"}, False),
    ({"worker_ips": ["b:[1,1]"]}, {"transport": "collective"}, False),
    ({"worker_ips": ["b:[1,1]"]}, {"compressor": "qsgd"}, False),
    ({"worker_ips": ["b:[1,1]"]}, {"algorithm": "d_psgd"}, False),
])
def test_check_says_when_a_job_could_use_nccl(top: Any, conf: Any, hinted: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    job = {"algorithm": "all_reduce", "num_workers": 4, "dataset": "digits", "model": "softmax", "steps": 2}
    top = top if "launcher" in top else top | {"ps_ip": "a"}
    path = tmp_path / "conf.yml"
    path.write_text(json.dumps({"job_name": "nccl", **top, "job_conf": job | conf}))
    assert check(path, [], False, True) == 0
    assert any("`transport: collective`" in note for note in json.loads(capsys.readouterr().out)["notes"]) == hinted
