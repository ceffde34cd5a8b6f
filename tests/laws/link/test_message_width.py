"""A message that its channel does not declare fails in a simulation, as it does between processes."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from kuiper.compression import TopK
from kuiper.errors import ProtocolError
from kuiper.link import EDGE, NODE, SHARED, SUM, Channel
from tests.support.forked import Forked
from tests.support.jobs import write_spec

SOURCE = """
import torch
from kuiper.algorithms.federated import FedAvg
from kuiper.algorithms.gossip import GossipMethod
from kuiper.algorithms.synchronous import ParameterServer


def wider(rows):
    return torch.cat([rows, torch.ones(len(rows), 7)], 1)


class Summed(FedAvg):
    def train(self, *arguments, **terms):
        updates, values = super().train(*arguments, **terms)
        return wider(updates), values


class Single(Summed):
    def mean_update(self, step, updates, weights):
        return super().mean_update(step, updates, weights)[:-7]


class Server(ParameterServer):
    async def send_reply(self, link, request, rows, columns, feedback):
        await super().send_reply(link, request, wider(rows), columns, feedback)


class Gossip(GossipMethod):
    async def step(self, block, x, state):
        await block.send(x[:, :-7])
        await block.gather()
        return x, state
"""
CONF = {"dataset": "digits", "model": "softmax", "num_workers": 2}
ROUNDS = {"rounds": 1, "algorithm.clients_per_round": 2, "algorithm.overcommit": 1.0, "algorithm.local_steps": 1}


@pytest.mark.parametrize("processes", [0, 1])
@pytest.mark.parametrize("name", ["Single", "Summed", "Server", "Gossip"])
def test_a_job_fails_and_names_both_widths(name: str, processes: int, tmp_path: Path) -> None:
    parent, more, width = {"Server": ("parameter_server", {"steps": 1}, 657), "Gossip": ("no_comm", {"steps": 1}, 643)}.get(
        name, ("fedavg", ROUNDS, 657))
    (tmp_path / "mine.py").write_text(SOURCE)
    (tmp_path / "groups/algorithm").mkdir(parents=True)
    (tmp_path / "groups/algorithm/mine.yaml").write_text(f"defaults: [{parent}, _self_]\n_target_: mine.{name}\n")
    job = Forked(write_spec(tmp_path, "a", {**CONF, "algorithm": "mine", **more}, processes, allow=["mine"]), simulate=not processes)
    error = json.loads((job.run_dir / ("worker_1" if processes else "ps") / "error.json").read_text())
    assert error["type"] == "ProtocolError" and all(job.codes)
    assert f"{width}) are to be sent" in error["message"] and "650)" in error["message"]  # 64 x 10 weights and 10 biases


@pytest.mark.parametrize("more", [{"layout": each} for each in (NODE, EDGE, SHARED, SUM)] + [{"compressor": TopK(0.5)}])
@pytest.mark.parametrize("shape", [(1, 9), (1, 7), (2, 8), (8,), (1, 2, 4)])
def test_every_kind_of_channel_refuses_another_shape(more: dict[str, Any], shape: tuple[int, ...]) -> None:
    channel, nodes = Channel("update", 1, 8, **more), np.arange(1)
    assert channel.encoded(torch.ones(1, 8, dtype=torch.float64), nodes, 1).dtype == channel.wire_dtype
    with pytest.raises(ProtocolError, match=r"channel update: .* declares \(1, 8\)"):
        channel.encoded(torch.ones(shape), nodes, 1)


@pytest.mark.parametrize("change", [torch.Tensor.float, lambda data: data.repeat(1, 2)], ids=["dtype", "width"])
def test_a_compressor_must_send_the_bytes_that_it_declares(change: Any) -> None:
    class Wrong(TopK):
        def encode(self, rows: torch.Tensor, nodes: np.ndarray, step: int) -> torch.Tensor:
            return change(super().encode(rows, nodes, step))

    with pytest.raises(ProtocolError, match="the compressor returned"):
        Channel("update", 1, 8, compressor=Wrong(0.5)).encoded(torch.ones(1, 8), np.arange(1), 1)
