"""`transport: collective` as real jobs: the mesh's trajectory, and a clear failure when a process is lost."""

import json
from pathlib import Path
from typing import Any

import pytest

from kuiper.agent import processes
from tests.laws import own_jobs
from tests.support import forked
from tests.support.collective import ALL_REDUCE, COMMON, ROBUST
from tests.support.faults import LONG, await_failure, kill, start, status, wait_for
from tests.support.jobs import events, trajectory, write_spec


def both(folder: Path, conf: dict[str, Any]) -> list[Path]:
    """The job over the mesh and over collectives, with two worker processes each."""
    return [forked.follow(write_spec(folder, transport, conf | {"transport": transport}, 2))
            for transport in ("mesh", "collective")]


def test_gathered_rows_are_the_meshs_bit_for_bit(tmp_path: Path) -> None:
    mesh, collective = both(tmp_path, ROBUST)
    assert trajectory(collective) == trajectory(mesh)
    one, other = (events(run, "step")[-1] for run in (mesh, collective))
    assert {key: one[key] for key in ("bytes_in", "bytes_out", "rows")} == pytest.approx(
        {key: other[key] for key in ("bytes_in", "bytes_out", "rows")}, rel=0.02)


def test_torchmetrics_do_not_wait_for_the_process_group(tmp_path: Path) -> None:
    metric = {"_target_": "torchmetrics.Accuracy", "task": "multiclass", "num_classes": 4}
    conf = own_jobs.COMMON | {"num_workers": 2, "transport": "collective", "metrics": {"entry": metric},
                              "evaluate": own_jobs.own("evaluate_with_torchmetrics")}
    path = write_spec(tmp_path, "scored", conf, 2, allow=["tests.laws.own_steps", "torchmetrics"], limits={"duration": "2m"})
    last = events(forked.follow(path), "evaluation")[-1]
    assert last["step"] == 6 and [100 * last["accuracy"], 100 * last["entry"]] == pytest.approx([last["top_1"]] * 2)


TWO_BUCKETS = {**COMMON, "algorithm": "all_reduce", "num_workers": 3, "steps": 3, "batch_size": 4, "save_model": "none",
               "dataset": {"synthetic": {"features": 1001, "test_samples": 20}}, "optimizer": {"sgd": {"lr": 0.001}},
               "model": {"mlp": {"hidden": [1000, 4300], "norm": "batch"}}, "buffers": "aggregate"}
"""The bucket of the last layers leaves during the backward pass; one process has two nodes, and the other has one."""
POWER_SGD = ALL_REDUCE | {"compressor": "power_sgd_all_reduce", "attack": "label_flip"}


@pytest.mark.parametrize("conf", [ALL_REDUCE, TWO_BUCKETS, POWER_SGD], ids=["small", "two buckets", "power_sgd"])
def test_reduced_rows_are_the_meshs_to_rounding(conf: dict[str, Any], tmp_path: Path) -> None:
    mesh, collective = both(tmp_path, conf)
    for kind in ("step", "evaluation"):
        expected, found = (events(run, kind) for run in (mesh, collective))
        losses = [line["loss"] for line in expected]
        assert [line["loss"] for line in found] == pytest.approx(losses, abs=1e-5)
    assert all(not events(collective, "gone", name) for name in ("ps", "worker_1", "worker_2"))


@pytest.mark.parametrize("algorithm", ["parameter_server", "all_reduce"])
def test_a_killed_worker_ends_the_job(algorithm: str, tmp_path: Path) -> None:
    conf = {**LONG, "algorithm": algorithm, "transport": "collective", "model": {"mlp": {"hidden": [4096]}}}
    if algorithm == "all_reduce":
        del conf["aggregator"], conf["f"]
    job = start(write_spec(tmp_path, "lost", conf, 3))
    kill(job, "worker_2")
    await_failure(job)
    assert "needs every process" in status(job)["reason"]
    wait_for(lambda: not processes.marked(KUIPER_RUN=job["run_id"]))


def test_a_dead_server_ends_the_job(tmp_path: Path) -> None:
    job = start(write_spec(tmp_path, "server", {**LONG, "transport": "collective"}, 2))
    kill(job, "ps")
    wait_for(lambda: not processes.marked(KUIPER_RUN=job["run_id"]))
    assert status(job)["state"] == "FAILED"
    said = json.loads((Path(job["run_dir"]) / "worker_1" / "error.json").read_text())["message"]
    assert "server is gone" in said or "needs every process" in said
