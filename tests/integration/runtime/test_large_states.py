"""Jobs whose clients keep large states: their results wherever the states are, and what they say about the size."""

import logging
import zlib
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from kuiper.boundary import fingerprints, objects
from kuiper.errors import KuiperError
from kuiper.runtime.checks import state_size
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate, ungrouped


def count(model, kept, node):
    next(model.parameters()).data.mul_(0.99)
    return {"calls": kept.add_(1).mean(), "address": float(kept.data_ptr())}


def in_state(model, batches, node, step, state, values=50_000, first=1):
    return count(model, state.setdefault("x", torch.zeros(values)) if step >= first else torch.zeros(1), node)


class OnSelf:
    def __call__(self, model, batches, node):
        return count(model, vars(self).setdefault("x", torch.zeros(50_000)), node)


class Table:
    def __init__(self, kind="numpy", own_row=True):
        self.rows, self.own_row = np.zeros((100, 3000), np.float32) if kind == "numpy" else torch.zeros(100, 3000), own_row

    def __call__(self, model, batches, node):
        self.rows[node if self.own_row else ...] += 1
        next(model.parameters()).data.mul_(0.99)


def job(function, clients=2, rounds=6, **arguments):
    return {"algorithm": {"fedavg": {"clients_per_round": 1, "overcommit": 1, "local_steps": 1}}, "selector": "round_robin",
            "num_workers": clients, "rounds": rounds, "eval_interval": 3, "dataset": "synthetic", "model": "softmax", "batch_size": 2,
            "local_update": {"_target_": f"{__name__}.{function.__name__}", **arguments}}


def run(folder, conf, **options):
    with ungrouped():
        return simulate(folder, conf, allow=[__name__], **options)


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]


@pytest.mark.parametrize("function", [in_state, OnSelf])
def test_states_in_memory_and_on_disk_survive_a_resume_and_a_fork(function, tmp_path):
    conf = job(function) | {"client_state_memory": 300_000, "checkpoint_interval": 1}
    first = run(tmp_path / "first", conf, pause_at=3)
    for run_dir in (run(tmp_path / "fork", conf, parent=first), run(first, conf, resume=True)):
        steps = events(run_dir, "step")
        assert [each["train_calls"] for each in steps] == [1, 1, 2, 2, 3, 3]
        assert len(list(run_dir.glob("ps/checkpoint/*.state*"))) == 4
    assert steps[0]["train_address"] == steps[2]["train_address"]  # The state in memory was never copied.


def test_a_pool_continues_from_states_in_memory_and_on_disk(tmp_path):
    conf = job(in_state, 4, 3) | {"client_state_memory": 300_000, "pool": 2}
    conf["algorithm"]["fedavg"]["clients_per_round"] = 4
    run_dir = forked.follow(write_spec(tmp_path, "job", conf, 0, allow=[__name__]), simulate=True)
    assert [each["train_calls"] for each in events(run_dir, "step")] == [1, 2, 3]


def test_a_job_without_checkpoints_leaves_no_states_on_disk(tmp_path):
    assert not (run(tmp_path, job(in_state) | {"client_state_memory": 0}, recover=False) / "ps" / "checkpoint").exists()


@pytest.mark.parametrize(("free", "memory", "word"), [(1e12, 1e12, ""), (1e8, 1e12, "larger disk"), (1e12, 4e7, "client_state_memory")])
def test_a_state_that_appears_later_is_reported_with_a_warning_if_it_will_not_fit(free, memory, word, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(state_size, "shutil", SimpleNamespace(disk_usage=lambda _: SimpleNamespace(free=free)))
    monkeypatch.setattr(state_size, "memory_limit", lambda: memory)
    run(tmp_path, job(in_state, 100, 100, values=1_500_000, first=3) | {"client_state_memory": "50MB"}, pause_at=3)
    assert ("100 nodes" in caplog.text and "50 MB in memory" in caplog.text) == bool(word)
    assert [word in each for each in warnings(caplog)] == [True] * bool(word)


@pytest.mark.parametrize(("kind", "own_row"), [("numpy", True), ("torch", True), ("torch", False)])
def test_an_array_with_a_row_for_each_client_is_named(kind, own_row, tmp_path, caplog):
    run(tmp_path, job(Table, 100, 2, kind=kind, own_row=own_row))
    assert [all(word in each for word in (".rows", "120 MB", "`state`")) for each in warnings(caplog)] == [True] * own_row


@pytest.mark.parametrize("kind", ["numpy", "torch"])
def test_an_array_that_is_too_large_to_copy_is_refused_with_its_size(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(objects, "_COPIED_BYTES", 1_000_000)
    with pytest.raises(KuiperError, match=r"\.rows.*1 MB"):
        run(tmp_path, job(Table, 100, 2, kind=kind))


class Bank:
    """Counts its calls from round `start` on, in one value that a sample of the array misses."""

    def __init__(self, kind="numpy", start=1, in_state=False):
        self.kind, self.start = kind, start
        self.bank = None if in_state else self.new()

    def new(self):
        rows = np.zeros((10_001, 50), np.float32)
        return {"numpy": rows, "torch": torch.tensor(rows)}[self.kind] if self.kind != "list" else [each.copy() for each in rows]

    def __call__(self, model, batches, step, state):
        bank = state.setdefault("bank", self.new()) if self.bank is None else self.bank
        if step >= self.start:
            bank[1237][3] += 1
        next(model.parameters()).data.mul_(0.99)
        return {"calls": float(bank[1237][3])}


@pytest.mark.parametrize(("kind", "limit"), [("numpy", "2 MB.*1 MB"), ("torch", "2 MB.*1 MB"), ("list", "10,001.*10,000")])
def test_a_change_of_one_value_beyond_a_limit_names_it_and_works_in_state(kind, limit, tmp_path, monkeypatch):
    monkeypatch.setattr(objects, "_COPIED_BYTES", 1_000_000)
    for start in (1, 2):
        with pytest.raises(KuiperError, match=rf"\.bank.*{limit}") as raised:
            run(tmp_path / str(start), job(Bank, 2, 3, kind=kind, start=start))
        assert "`state`" in raised.value.remedy
    run_dir = run(tmp_path / "state", job(Bank, 2, 3, kind=kind, in_state=True))
    assert [each["train_calls"] for each in events(run_dir, "step")] == [1, 1, 2]


def test_calls_compute_no_checksum_of_a_copied_array_and_a_late_change_is_found(tmp_path, monkeypatch):
    sizes, passes = [], []

    def crc32(data, *start):
        sizes.append(memoryview(data).nbytes)
        return zlib.crc32(data, *start)

    monkeypatch.setattr(fingerprints, "zlib", SimpleNamespace(crc32=crc32))
    for rounds in (3, 33):
        run_dir = run(tmp_path / str(rounds), job(Bank, 2, rounds, start=30), recover=False)
        passes.append(sizes.count(10_001 * 50 * 4))
        sizes.clear()
    assert passes[0] == passes[1] > 0
    assert [each["train_calls"] for each in events(run_dir, "step")] == [0] * 29 + [1, 1, 2, 2]
