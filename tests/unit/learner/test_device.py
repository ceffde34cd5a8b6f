"""The device of a process, on machines with and without GPUs."""

import os
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import torch

from kuiper.config import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.identity import gpus as claims
from kuiper.identity.gpus import MASK
from kuiper.learner.device import device_of
from kuiper.link.transport.calls import Calls
from kuiper.spec.schema import InvalidSpec

TURNS = [("a", "auto"), ("a", "auto"), ("b", "auto"), ("a", "auto"), ("a", "cuda"), ("a", "cuda:7"), ("a", "cpu")]
PROCESSES = [{"host": host, "device": device} for host, device in TURNS]


@pytest.fixture(autouse=True)
def own_environment(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let each test begin without a mask, and give up the GPUs that it has claimed."""
    monkeypatch.setenv(MASK, "")
    monkeypatch.delenv(MASK)
    yield
    while claims._held:
        claims._held.pop().close()


def cards(count: int, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Have torch find so many GPUs, with UUIDs that no other test has; return the list of those that become current."""
    current: list[int] = []
    monkeypatch.setenv(MASK, ",".join(f"GPU-{uuid.uuid4()}" for _ in range(count)))
    monkeypatch.setattr(torch.cuda, "is_available", lambda: count > 0)
    monkeypatch.setattr(torch.cuda, "get_arch_list", list)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: count)
    monkeypatch.setattr(torch.cuda, "set_device", current.append)
    return current


@pytest.mark.parametrize(("gpus", "devices"), [(0, ["cpu"] * 3), (1, [0, 0, 0]), (2, [0, 0, 1]), (4, [2, 0, 1])])
def test_gpus_are_taken_in_turn_and_the_server_comes_last(gpus: int, devices: list, monkeypatch: pytest.MonkeyPatch) -> None:
    """Of three processes on host a, two workers take GPUs 0 and 1, and the server the next."""
    current = cards(gpus, monkeypatch)
    found = [device_of(PROCESSES, rank) for rank in (0, 1, 3)]
    assert [current.pop(0) if device == "cuda" else device for device in found] == devices
    assert device_of(PROCESSES, 6) == "cpu"


@pytest.mark.parametrize(("mask", "seen"), [
    (None, "1"), ("4,5", "5"), ("5, 4", "4"), ("GPU-8932f937,GPU-1c2d-77,3", "GPU-1c2d-77"), ("MIG-a1,MIG-b2", "MIG-b2"),
    ("4", None), ("", None), ("4,-1,5", None), ("NoDevFiles", None),
])
def test_an_index_counts_within_the_mask(mask: str | None, seen: str | None, monkeypatch: pytest.MonkeyPatch) -> None:
    current, asked, processes = cards(1, monkeypatch), [], [{"host": "a", "device": "cuda:1"}]
    monkeypatch.setattr(torch.cuda, "is_available", lambda: asked.append(os.environ[MASK]) or True)
    monkeypatch.setattr(torch.cuda, "get_arch_list", list)
    monkeypatch.delenv(MASK) if mask is None else monkeypatch.setenv(MASK, mask)
    if seen is None:
        with pytest.raises(SpecError, match=f"there is no GPU 1 on a: {MASK}={mask} leaves"):
            device_of(processes, 0)
    else:
        assert (device_of(processes, 0), asked, current) == ("cuda", [seen], [0])


def test_simulations_take_the_least_used_gpu(monkeypatch: pytest.MonkeyPatch) -> None:
    current = cards(3, monkeypatch)
    for _ in range(5):
        device_of(PROCESSES[:1], 0)
    claims._held.pop(1).close()  # the second one ends
    device_of(PROCESSES[:1], 0)
    assert current == [0, 1, 2, 0, 1, 1]


def test_a_killed_process_frees_its_gpu() -> None:
    names = [f"GPU-{uuid.uuid4()}" for _ in range(2)]
    program = f"from kuiper.identity.gpus import *; print(claim_least_used({names}, 0), flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as other:
        assert other.stdout.readline() == "0\n"
        assert claims.claim_least_used(names, 0) == 1
        other.kill()
    assert claims.claim_least_used(names, 1) == 0


@pytest.mark.parametrize(("device", "expected"), [("cuda:2", 2), ("cuda", 1), (None, 1), ("cpu", None)])
def test_collectives_run_on_the_device_of_their_group(device: str | None, expected: int | None, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in CUDA, each thread has a current GPU, which is 0 at first."""
    thread, seen = threading.local(), []
    monkeypatch.setattr(torch.cuda, "is_initialized", lambda: True)
    monkeypatch.setattr(torch.cuda, "set_device", lambda index: setattr(thread, "gpu", index))
    monkeypatch.setattr(torch.cuda, "current_device", lambda: getattr(thread, "gpu", 0))
    monkeypatch.setattr(torch.cuda, "synchronize", seen.append)
    torch.cuda.set_device(1)
    calls = Calls(device and torch.device(device))
    calls.start()
    calls.submit(lambda: seen.append(getattr(thread, "gpu", None))).result(60)
    calls.end()
    assert seen == ([None] if expected is None else [expected, expected])


@pytest.mark.skipif(torch.cuda.is_available(), reason="there is a GPU")
def test_no_gpu_where_one_is_asked_for() -> None:
    with pytest.raises(SpecError, match=r"device: is cuda, and torch .* finds no GPU on a"):
        device_of(PROCESSES, 4)


@pytest.mark.parametrize(("device", "simulate", "found"), [
    ("auto", False, ["cuda:2", "auto", "cuda:0", "cuda:0"]), ("cuda", False, ["cuda:2", "cuda", "cuda:0", "cuda:0"]),
    ("cpu", False, "is cpu, and ps_ip or worker_ips name GPUs of localhost"),
    ("auto, pool: 2", True, ["cpu"]), ("cuda, pool: 2", True, "pool is 2, which"), ("cpu", True, ["cpu"]), ("auto", True, ["auto"]),
])
def test_the_device_of_each_process(device: str, simulate: bool, found: list[str] | str, tmp_path: Path) -> None:
    path = tmp_path / "conf.yml"
    path.write_text("job_name: j\nps_ip: {host: localhost, gpus: [2]}\nworker_ips: [localhost, {localhost: [2]}]\njob_conf: "
                    "{algorithm: all_reduce, num_workers: 3, dataset: iris, model: softmax, steps: 1, "
                    f"device: {device}}}\n")
    if isinstance(found, str):
        with pytest.raises(InvalidSpec, match=found):
            compose.compose(load(path, simulate=simulate), simulate)
    else:
        config = compose.compose(load(path, simulate=simulate), simulate)
        assert [process["device"] for process in config["processes"]] == found
