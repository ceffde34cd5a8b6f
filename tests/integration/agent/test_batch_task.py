"""The agent below a batch scheduler, without a real scheduler."""

import json
import os
import socket
import subprocess
from typing import Any

from kuiper.agent import protocol
from kuiper.cluster.hosts.connect import LocalHost
from kuiper.cluster.launchers.batch import Batch
from tests.support.agents import AGENT, SLEEP, Case


def test_a_process_that_cannot_listen_on_its_node_of_slurm(case: Case) -> None:
    """Nobody starts it who would hear that: the others learn it from its exit.json."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        case.start(SLEEP, listen={"address": "127.0.0.1", "host": "127.0.0.1", "ports": f"{port}-{port}"})
        env = {**os.environ, "SLURM_PROCID": "0", "SLURM_JOB_ID": "7", "SLURM_LAUNCH_NODE_IPADDR": "192.0.2.1"}
        subprocess.run([*AGENT, "slurm-task", "0", str(case.folder)], env=env, timeout=60, check=True)
    ended = case.json("exit.json")
    assert ended["reason"] == "not started" and ended["first_error"].startswith("cannot listen")


def test_a_task_does_not_wait_for_ever_for_a_server_whose_task_has_died(case: Case) -> None:
    worker = Case(case.folder.with_name("worker_1"))
    (worker.folder / "agent.json").write_text(json.dumps({"join_timeout": 0.1}))
    env = {**os.environ, protocol.RANK: "1"}
    subprocess.run([*AGENT, "task", str(case.folder), str(worker.folder)], env=env, timeout=60, check=True)
    assert case.json("exit.json")["reason"] == "not started"


def test_a_process_that_its_scheduler_has_forgotten_is_stopped(case: Case) -> None:
    class Forgetful(Batch):
        def jobs(self, host: object, names: object) -> dict[str, Any]:
            return {}

    case.start(SLEEP)
    Forgetful().stop(LocalHost(), {str(case.folder): case.run_id}, 5.0)
    assert case.ended()["reason"] == "stopped"
