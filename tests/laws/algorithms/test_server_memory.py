"""The server's `state` exists once, and no round leaves tensors behind."""

import gc

import numpy as np
import torch

from kuiper.algorithms.server import Server
from kuiper.boundary.state import adopted, flatten
from kuiper.results.caveats import caveats_in
from tests.laws.own_server_jobs import ALLOW, BASE, fn
from tests.support.simulating import simulate

CPU, TABLE = torch.device("cpu"), 100_003


def test_no_round_copies_the_state_or_leaves_tensors_behind(tmp_path, monkeypatch):
    seen, release = [], Server.release

    def counting(server):
        release(server)
        storages = [each.untyped_storage() for each in gc.get_objects() if type(each) is torch.Tensor]
        seen.append({each.data_ptr(): each.nbytes() for each in storages})

    monkeypatch.setattr(Server, "release", counting)
    conf = {"server_update": fn("remembering", size=TABLE), "aggregator": "median", "rounds": 9, "eval_interval": 9}
    gc.disable()
    try:
        run_dir = simulate(tmp_path, BASE | conf, allow=ALLOW)
    finally:
        gc.enable()
    tables = [[address for address, size in each.items() if size == 4 * TABLE] for each in seen]
    assert len(tables[0]) == 1 and tables == [tables[0]] * 9
    assert [sum(each.values()) for each in seen[1:]] == [sum(seen[1].values())] * 8
    assert not caveats_in(run_dir)


def test_the_audit_finds_one_value_that_differs_in_a_large_state(tmp_path):
    conf = {"server_update": fn("remembering", size=TABLE, counts_calls=True), "self_check": True}
    assert "unchecked" in caveats_in(simulate(tmp_path, BASE | conf, allow=ALLOW))


def test_only_memory_that_nothing_else_can_reach_is_kept():
    held, array, addresses = torch.zeros(4), np.zeros(4), []

    def state():
        own, twice = torch.zeros(4), torch.zeros(4)
        addresses.append(own.data_ptr())
        return [own, twice, twice, held, held.data, held.numpy(), array, torch.from_numpy(array), torch.zeros(9)[:4], torch.zeros(2, 2).T]

    kept = adopted(*flatten(state()), CPU)
    assert kept[0].data_ptr() == addresses[0] and kept[-2].untyped_storage().nbytes() == 16 and kept[-1].is_contiguous()
    for index in range(len(kept)):
        kept[index] += 1
    assert all((each == 1).all() for each in kept) and not held.any() and not array.any()

    address, view = kept[6].ctypes.data, kept[5][1:]
    flattened, kept = flatten(kept), None
    kept = adopted(*flattened, CPU)
    assert kept[6].ctypes.data == address and not np.shares_memory(kept[5], view)
