"""The state files of checkpoints are fetched, moved and forked with them. Folders stand in for hosts."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import torch

from kuiper.cli.collect import collect
from kuiper.cluster.restart.carry import Carrier, restore_checkpoints
from kuiper.cluster.runs.fetch import holding_checkpoints
from kuiper.cluster.runs.ledger import HostRun
from kuiper.cluster.runs.run_state import RunState
from kuiper.cluster.watch import fetcher
from kuiper.cluster.watch.watcher import Watcher
from kuiper.learner.node_states import NodeStates
from kuiper.record.checkpoint import NODES
from kuiper.record.checkpoints import CheckpointManager
from kuiper.spec.address import Address
from tests.support.folder_hosts import end, folders_as_hosts, job_on  # noqa: F401
from tests.support.resuming import load_checkpoint

CONFIG = {"conf": {}, "processes": [{"name": "ps", "role": "server"}]}


class Running:
    """A job with two nodes, which have both trained before its checkpoint of step 10."""

    def __init__(self, folder):
        self.job = job_on(folder, ["a"])
        self.there = self.job.at(self.job.processes[0]).folder
        self.manager = CheckpointManager(self.there / "checkpoint")
        self.states = NodeStates(self.manager.states)
        self.save(10, 0, 1)

    def save(self, step, *nodes):
        for node in nodes:
            self.states.put(node, {"x": torch.full((200_000,), step, dtype=torch.uint8)})
        self.manager.give("serve", step, {}, {NODES + node: each for node, each in self.states.state.items()})
        (self.there / "metrics.jsonl").write_text(f'{{"event": "step", "time": 1.0, "step": {step}}}\n')


def last_steps(path: Path):
    return [int(each[0, -1]) for _, each in sorted(load_checkpoint(path)[1].items())]


def test_a_fetch_takes_only_new_states_and_keeps_its_copy_if_one_is_damaged(tmp_path, monkeypatch):
    monkeypatch.setattr(fetcher, "LONGEST_INTERVAL", 0.0)
    running, told = Running(tmp_path), []
    watcher, here = Watcher([running.job], tell=told.append, checkpoints=True), running.job.run_dir / "ps" / "checkpoint"
    watcher.refresh()
    for path in running.there.glob("checkpoint/*.state"):  # A second download would fail.
        path.unlink()
    running.save(20, 1)
    watcher.refresh()
    assert last_steps(here / "20.checkpoint") == [10, 20] and len(list(here.iterdir())) == 3 and not told
    running.save(30, 0)
    for path in running.there.glob("checkpoint/*.state"):
        path.write_bytes(b"damaged")
    watcher.refresh()
    assert last_steps(here / "20.checkpoint") == [10, 20] and ".state is damaged" in told[0]


@pytest.mark.parametrize("dead", [[], ["a"]], ids=["from its host", "from the fetched copy"])
def test_a_move_brings_the_states_to_the_new_host(dead, tmp_path):
    running = Running(tmp_path)
    running.save(20, 1)
    if dead:
        Watcher([running.job], checkpoints=True).refresh()
        shutil.rmtree(running.there / "checkpoint")
    end(old := running.job)
    host = HostRun(Address("b", base=str(tmp_path / "b")), str(tmp_path / "b" / "job"))
    new = replace(old, processes=[replace(old.processes[0], host="b")], host_runs=[host])
    Carrier(old, new, CONFIG, dead).carry(20)
    assert last_steps(tmp_path / "b/job/ps/checkpoint/20.checkpoint") == [10, 20]


def test_a_fork_copies_held_states_that_its_parent_has_deleted_meanwhile(tmp_path):
    running = Running(tmp_path)
    state = RunState(running.job.run_dir, running.job)
    with holding_checkpoints([running.job]):
        state.is_held = True
        for step in (20, 30, 40):
            running.save(step, 0, 1)
        assert state.copy_checkpoint(10, CONFIG, tmp_path) == 10
    assert last_steps(tmp_path / "ps.checkpoint") == [10, 10]


@pytest.mark.parametrize(("lost", "conf", "step", "usable"), [
    ("nothing", {}, None, [20, 10]),
    ("*.state", {}, 10, [10]),
    ("*", {}, 10, [10]),
    ("*.state", {"quorum": 1}, 10, [10]),
])
def test_the_fetched_copy_replaces_files_that_a_host_has_lost(lost, conf, step, usable, tmp_path):
    running = Running(tmp_path)
    Watcher([running.job], checkpoints=True).refresh()
    running.save(20, 1)
    end(running.job)
    running.job.paths.config.write_text(json.dumps(CONFIG | {"job": {}, "conf": conf}))
    for path in running.there.glob(f"checkpoint/{lost}"):
        path.unlink()
    assert restore_checkpoints(running.job) == step
    assert CheckpointManager(running.there / "checkpoint").undamaged() == usable
    assert last_steps(running.there / "checkpoint" / "10.checkpoint") == [10, 10]


@pytest.mark.parametrize("conf", [{}, {"quorum": 1}])
def test_a_move_prefers_the_fetched_copy_to_an_older_checkpoint(conf, tmp_path):
    running = Running(tmp_path)
    running.save(20, 1)
    Watcher([running.job], checkpoints=True).refresh()
    (running.there / "checkpoint" / "20.checkpoint").write_bytes(b"damaged")
    end(old := running.job)
    host = HostRun(Address("b", base=str(tmp_path / "b")), str(tmp_path / "b" / "job"))
    new = replace(old, processes=[replace(old.processes[0], host="b")], host_runs=[host])
    carrier = Carrier(old, new, CONFIG | {"job": {}, "conf": conf})
    carrier.carry(*carrier.chosen_step(accept_loss=False))
    assert last_steps(tmp_path / "b/job/ps/checkpoint/20.checkpoint") == [10, 20]


def test_collect_counts_the_checkpoints_that_it_copies(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    here = Running(tmp_path).job.run_dir / "ps"
    collect("job", checkpoints=True, as_json=True)
    [said] = json.loads(capsys.readouterr().out)
    sizes = {str(path): path.stat().st_size for path in here.rglob("*") if path.is_file()}
    assert sorted(said["files"]) == sorted(sizes) and said["bytes"] == sum(sizes.values()) > 400_000
    collect("job", checkpoints=True, as_json=True)
    assert json.loads(capsys.readouterr().out)[0]["bytes"] == 0
