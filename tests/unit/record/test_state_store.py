"""The store of states and its checkpoints, against plain dicts and the sizes of files."""

import os
import random
import shutil
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from kuiper.agent.fetch import intact_steps
from kuiper.errors import RecordError
from kuiper.learner.node_states import NodeStates
from kuiper.record import state_store
from kuiper.record.checkpoint import NODES
from kuiper.record.checkpoints import CheckpointManager, Timer
from kuiper.runtime.checkpoint_policy import CheckpointPolicy
from kuiper.runtime.checkpoint_timer import CheckpointTimer
from kuiper.runtime.pulse import Pulse

CPU, LARGE = torch.device("cpu"), 40_000


class Nodes:
    """Nodes that count their calls in a tensor. They continue from the checkpoint of `step`."""

    def __init__(self, folder, limit, values=LARGE, step=0):
        self.said, self.folder, self.values = [], folder / "checkpoint", values
        self.manager = CheckpointManager(self.folder, 1, self.said.append)
        self.manager.roles, self.manager.states.limit = frozenset({"serve", "work"}), limit
        self.states = NodeStates(self.manager.states)
        if self.manager.resume(step):
            self.states.state = {name.removeprefix(NODES): each for name, each in self.manager.stored("work")[1].items()}

    def train(self, nodes):
        for node in nodes:
            state = self.states.get(node, CPU, in_place=True)
            state.setdefault("x", torch.full((self.values,), 1000.0 * node)).add_(1)
            self.states.move(node, state)

    def part(self):
        return {}, {NODES + node: each for node, each in self.states.state.items()}

    def save(self, step, meanwhile=()):
        self.manager.give("work", step, *self.part())
        self.train(meanwhile)
        self.manager.give("serve", step, {}, {})

    def counts(self):
        found = {int(node): self.states.get(int(node), CPU)["x"] for node in self.states.state}
        assert all(each.min() == each.max() for each in found.values())
        return {node: int(each[0]) - 1000 * node for node, each in found.items()}

    def files(self):
        return {path.name: path.stat().st_size for path in self.folder.glob("*.state*")}


@pytest.mark.parametrize("values", [11, LARGE])
@pytest.mark.parametrize("in_memory", [0, 5, 100])
def test_random_training_checkpoints_and_kills_equal_a_dict(values, in_memory, tmp_path, monkeypatch):
    monkeypatch.setattr(state_store, "SHARED_FILE_BYTES", 400)
    rng, limit, counts, saved, step = random.Random(in_memory), 4 * values * in_memory, {}, {0: {}}, 0
    nodes = Nodes(tmp_path, limit, values)
    for _ in range(60):
        cohort, action = rng.sample(range(12), 3), rng.random()
        if action < 0.15:
            step = rng.choice(sorted(intact_steps(str(tmp_path))) or [0])
            nodes, counts = Nodes(tmp_path, limit, values, step), saved[step]
            assert nodes.manager.states.in_memory == 0
        if action > 0.6:
            saved[step := step + 1] = counts
            nodes.save(step, meanwhile=cohort)
            assert len(nodes.manager.undamaged()) == len(list(nodes.folder.glob("*.checkpoint")))
        else:
            nodes.train(cohort)
        counts = counts | {node: counts.get(node, 0) + 1 for node in cohort}
        assert nodes.counts() == counts and 0 <= nodes.manager.states.in_memory <= limit


@pytest.mark.parametrize("limit", [0, 1e9])
def test_a_checkpoint_writes_only_the_nodes_that_have_trained(limit, tmp_path):
    nodes, rng = Nodes(tmp_path, limit), random.Random(0)
    nodes.train(range(20))
    nodes.save(1)
    for step in range(2, 12):
        before = nodes.files()
        nodes.train(rng.sample(range(20), 2))
        assert sum(nodes.files().values()) < 1.31 * 20 * 4 * LARGE
        nodes.save(step)
        assert len(nodes.files().keys() - before.keys()) == 2


def test_the_timer_is_asked_for_the_unwritten_bytes(tmp_path):
    class Asked(Timer):
        def admits(self, step, size, copied, spilled):
            asked.append((size // (4 * LARGE), copied))
            return True

    nodes, asked = Nodes(tmp_path, 1e9), []
    nodes.manager.timer = Asked()
    for step, count in ((1, 10), (2, 3)):
        nodes.train(range(count))
        nodes.manager.offer("work", step, nodes.part)
        nodes.manager.give("serve", step, {}, {})
    assert asked == [(10, 0), (3, 0)]


@pytest.mark.parametrize("is_stopping", [False, True])
def test_a_default_checkpoint_leaves_room_for_the_next_states_unless_the_job_stops(is_stopping, tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=9 * 4 * LARGE))
    nodes = Nodes(tmp_path, 0)
    timer = nodes.manager.timer = CheckpointTimer(CheckpointPolicy(30, 30), tmp_path, Pulse(None), is_optional=True)
    timer.is_stopping, nodes.manager.roles = is_stopping, frozenset({"work"})
    nodes.train(range(10))
    nodes.manager.offer("work", 1, nodes.part)
    assert nodes.manager.undamaged() == [1] * is_stopping


def test_small_states_share_files_whose_unused_space_is_bounded(tmp_path):
    nodes, rng, sizes = Nodes(tmp_path, 0, 1000), random.Random(0), []
    nodes.train(range(300))
    for step in range(1, 25):
        nodes.save(step)
        nodes.train(rng.sample(range(300), 30))
        sizes.append(sum(nodes.files().values()) / (300 * 4000))
    assert len(nodes.files()) < 15 and max(sizes) < 2.5


@pytest.mark.parametrize("failing", range(5))
def test_a_kill_or_a_full_disk_at_each_sync_leaves_the_previous_checkpoint(failing, tmp_path, monkeypatch):
    nodes, calls = Nodes(tmp_path, 1e9), iter(range(99))
    nodes.train(range(4))
    nodes.save(1)
    nodes.train(range(3))
    before = nodes.files()

    def sync(descriptor):
        if next(calls) == failing:
            shutil.copytree(nodes.folder, tmp_path / "killed" / "checkpoint")
            raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", sync)
    with pytest.raises(RecordError):
        nodes.save(2)
    assert nodes.manager.undamaged() == [2, 1] if failing == 4 else nodes.files() == before
    killed = Nodes(tmp_path / "killed", 0, step=1)
    assert killed.counts() == dict.fromkeys(range(4), 1) and killed.files() == before
    nodes.save(3)
    assert Nodes(tmp_path, 0, step=3).counts() == {0: 2, 1: 2, 2: 2, 3: 1}


@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_bytes(path.read_bytes()[:-1] + b"!")], ids=["gone", "changed"])
def test_a_damaged_state_names_its_node(damage, tmp_path):
    nodes = Nodes(tmp_path, 0)
    nodes.train([5, 7])
    nodes.save(1)
    before = nodes.files()
    nodes.train([7])
    nodes.save(2)
    [new] = nodes.files().keys() - before.keys()
    damage(nodes.folder / new)
    again = Nodes(tmp_path, 0, step=2)
    assert again.counts() == {5: 1, 7: 1} and "node 7 " in again.said[0] and intact_steps(str(tmp_path)) == {1}


@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="counts the bytes that the process reads")
def test_a_resume_reads_each_state_once(tmp_path):
    nodes = Nodes(tmp_path, 0)
    nodes.train(range(10))
    for step in (1, 2, 3):
        nodes.save(step)
    manager, before = CheckpointManager(nodes.folder), int(Path("/proc/self/io").read_text().split()[1])
    manager.resume(manager.undamaged()[0])
    assert int(Path("/proc/self/io").read_text().split()[1]) - before == pytest.approx(10 * 4 * LARGE, rel=0.1)


@pytest.mark.parametrize("alias", [lambda x: x, lambda x: x[:5], lambda x: x.data, torch.Tensor.numpy, np.from_dlpack],
                         ids=["itself", "view", "data", "numpy", "dlpack"])
def test_only_tensors_with_another_user_are_copied(alias):
    states, state = NodeStates(), {"alone": torch.ones(LARGE), "shared": torch.ones(LARGE), "array": (array := np.ones(LARGE))}
    address = state["alone"].data_ptr()
    for _ in range(2):
        other = alias(state["shared"])
        states.move(0, state)
        other[0] = array[0] = 5
        state = states.get(0, CPU, in_place=True)
        assert state["shared"][0] == state["array"][0] == 1 and state["alone"].data_ptr() == address
