"""Scripts that share a machine: its ports, its GPUs, and their own wandb runs."""

import json
import os
import socket
from pathlib import Path

import pytest

from tests.support.cards import NO_PID, Smi
from tests.support.faults import wait_for
from tests.support.scripts import WAITS, curve, log_of, output, project, submitted

SEEDS = {"grid": {"seed": [1, 2]}}
MASK = 'import os\nprint("mask", os.environ.get("CUDA_VISIBLE_DEVICES"), "end")\n'
OWN_RUN = """
import json, wandb
run = wandb.init(project="paper")
print("RUN", json.dumps([run.id, run.settings.mode, run.group, run.name]))
print("Round 0\\nTest accuracy: 0.5")
run.finish()
"""


def cards_of(job):
    return sorted(log_of(job).partition("mask ")[2].partition(" end")[0].split(","))


def at_once(job):
    return json.loads(Path(job["run_dir"], "job.json").read_text())["at_once"]


@pytest.fixture
def smi(tmp_path, monkeypatch):
    smi = Smi(tmp_path / ".bin", count=4)
    monkeypatch.setenv("PATH", smi.path)
    monkeypatch.setenv("KUIPER_TEST_DEVICE_ROOT", str(tmp_path))
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    return smi


def test_jobs_with_a_fixed_port_run_one_after_the_other(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as free:
        source = f"import socket, sys\nserver = socket.create_server({free.getsockname()})\nprint('level', sys.argv[2])"
    study = {"grid": {"script.flags.level": [20, 80]}}
    jobs = submitted(project(tmp_path, source, {"scores": ["level {top_1}"]}, study=study))
    first, second = (json.loads(Path(job["run_dir"], "ps/exit.json").read_text()) for job in jobs)
    assert list(map(curve, jobs)) == [{1: 20}, {1: 80}] and first["ended"] <= second["started"] and at_once(jobs[0]) == 1


@pytest.mark.parametrize("keys", [{}, {"ps_ip": "localhost", "worker_ips": ["localhost"]}], ids=["single", "ranks"])
def test_a_job_of_another_submit_waits_for_a_fixed_port(tmp_path, keys):
    with socket.create_server(("127.0.0.1", 0)) as free:
        source = WAITS + f"""import socket, sys
if os.getenv("RANK", "0") == "0":
    server = socket.create_server({free.getsockname()})
    open({str(tmp_path / ".bound")!r}, "w"), wait_for({str(tmp_path / ".go")!r})
    print("level", sys.argv[2])
"""
        port = free.getsockname()[1]
    spec = project(tmp_path, source, {"flags": {"level": 20}, "scores": ["level {top_1}"]}, **keys)
    output("submit", spec)
    wait_for((tmp_path / ".bound").exists)
    output("submit", spec, "-o", "job_name=high", "-o", "script.flags.level=80")
    wait_for(lambda: f"waiting for port {port}" in output("status", "high"))
    (tmp_path / ".go").touch()
    output("wait", "job"), output("wait", "high")
    assert [curve(json.loads(output("status", name, "--json"))[0]) for name in ("job", "high")] == [{1: 20}, {1: 80}]


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two cores")
@pytest.mark.parametrize(("line", "more"), [("", {}), ("port = 8080", {"parallel": 2})], ids=["no port", "parallel"])
def test_other_jobs_run_side_by_side(tmp_path, line, more):
    source = WAITS + f"{line}\nimport sys\nfolder = {str(tmp_path)!r}\nopen(folder + '/.' + sys.argv[2], 'x')\nwait_for(folder + '/.1'), wait_for(folder + '/.2')"
    assert len(submitted(project(tmp_path, source, {"flags": {"seed": "${seed}"}, "scores": []}, study=SEEDS | more))) == 2


@pytest.mark.parametrize("mask", [None, "2,3"])
def test_a_single_job_sees_the_cards_of_its_shell(tmp_path, smi, monkeypatch, mask):
    if mask:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", mask)
    [job] = submitted(project(tmp_path, MASK, {"scores": []}))
    assert f"mask {mask} end" in log_of(job)


def test_a_single_job_that_is_passed_the_mask_gets_one_card(tmp_path, smi):
    [job] = submitted(project(tmp_path, script={"command": "echo mask $CUDA_VISIBLE_DEVICES end", "scores": []}))
    assert cards_of(job) in (["0"], ["1"], ["2"], ["3"])


@pytest.mark.parametrize(("gpus", "count"), [(None, 1), (2, 2)])
def test_each_job_of_a_study_gets_its_own_cards(tmp_path, smi, gpus, count):
    source = WAITS + MASK + f"import sys\nfolder = {str(tmp_path)!r}\nopen(folder + '/.' + sys.argv[2], 'x')\nwait_for(folder + '/.1'), wait_for(folder + '/.2')"
    if len(os.sched_getaffinity(0)) < 2:
        pytest.skip("needs two cores")
    first, second = map(cards_of, submitted(project(tmp_path, source, {"flags": {"seed": "${seed}"}, "scores": [], "gpus": gpus}, study=SEEDS)))
    assert len(first) == len(second) == count and len({*first, *second}) == 2 * count


@pytest.mark.parametrize("keys", [{"script": {"gpus": 2}}, {"ps_ip": "localhost", "worker_ips": ["localhost"]}], ids=["gpus", "ranks"])
def test_a_job_waits_until_it_has_all_its_cards(tmp_path, smi, keys):
    smi.show(*((card, NO_PID, 9500) for card in (0, 1, 2)))
    output("submit", project(tmp_path, MASK, **keys))
    wait_for(lambda: "waiting for a GPU" in output("status", "job"))
    smi.show(*((card, NO_PID, 9500) for card in (0, 2)))
    output("wait", "job")
    assert cards_of(json.loads(output("status", "job", "--json"))[0]) == ["1", "3"]


def test_more_cards_than_a_host_has_are_refused(tmp_path, smi):
    shown = output("submit", project(tmp_path, script={"gpus": 5}), code=3)
    assert "script.gpus" in shown and "is 5" in shown and "has 4" in shown and not list(tmp_path.glob("logs/job/*"))


@pytest.mark.parametrize("tracker", [None, "wandb"])
def test_own_wandb_runs_get_their_names_and_are_collected_also_under_a_sweep(tmp_path, monkeypatch, tracker):
    (tmp_path / "trial").mkdir()
    (tmp_path / "trial/params.yaml").write_text("wandb_version: 1")
    for name, value in {"MODE": "offline", "SWEEP_ID": "s", "RUN_ID": "trial", "SWEEP_PARAM_PATH": tmp_path / "trial/params.yaml"}.items():
        monkeypatch.setenv(f"WANDB_{name}", str(value))
    jobs = submitted(project(tmp_path / "project", OWN_RUN, job_conf={"tracker": tracker}, study=SEEDS))
    runs = [json.loads(log_of(job).partition("RUN ")[2].splitlines()[0]) for job in jobs]
    group = "job trial" if tracker else "job"
    assert [run[1:] for run in runs] == [["offline", group, f"seed={seed}"] for seed in (1, 2)]
    synced = [word.rpartition("-")[2] for word in output("collect", "job").partition("wandb sync")[2].split()]
    ids = [run[0] for run in runs] + [job["run_id"][-4:] for job in jobs if tracker]
    assert sorted(synced) == sorted(ids) and len({*ids, "trial"}) == len(ids) + 1 and not any(job["caveats"] for job in jobs)
