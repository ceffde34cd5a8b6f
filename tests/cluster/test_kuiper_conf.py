"""A conf.yml in Kuiper's own words, with data, a client map and traces, from `submit` to what is left of it."""

import pickle
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from kuiper.data.make import make
from tests.cluster.jobs import few, nothing_left, step
from tests.cluster.lab import Lab
from tests.support import forked
from tests.support.faults import wait_for
from tests.support.jobs import manager, only, trajectory
from tests.support.virtual import course

pytestmark = pytest.mark.usefixtures("forked_jobs")
JOB_CONF = """
- total_worker: 2
- data_set: openImg
- data_dir: DATA
- data_mapfile: DATA/clients.pickle
- client_path: DATA/devices
- user_trace: DATA/behave
- sample_mode: kuiper
- gradient_policy: yogi
- model: simple_cnn
- task: cv
- round_penalty: 2.0
- filter_less: 5
- batch_size: 5
- upload_epoch: 2
- eval_interval: 2
- to_device: cpu
- epochs: 1000000
"""
ROUNDS = 6
SCRIPT = """
import pickle, sys
history = pickle.load(open(sys.argv[1], 'rb'))
metric = {'cv': 'top_5: ', 'speech': 'top_1: ', 'nlp': 'loss'}[history['task']]
rounds = [r for r in history['perf']][:4]
hours = [history['perf'][r]['clock'] / 3600. for r in rounds]
print(history['sample_mode'], history['model'], rounds, hours == sorted(set(hours)),
      max(history['perf'][r][metric] for r in rounds) > 0)
"""
"""As scripts for Kuiper's training_perf are written."""


def test_a_conf_of_kuipers_on_hosts(lab: Lab, tmp_path: Path) -> None:
    """The same bits as a simulation; a script of Kuiper's users reads its record; `stop` leaves nothing."""
    data = tmp_path / "data"
    make("openimage", data)
    (data / "devices").write_bytes(pickle.dumps({1: [153.0, 2209.61], 2: [60.0, 9000.0], 3: [400.0, 800.0]}))
    there = {"duration": 211_625, "active": [0, 50_000], "inactive": [40_000, 90_000], "finish_time": 100_000, "model": "x"}
    (data / "behave").write_bytes(pickle.dumps({1: there, 2: there}))
    conf = few(lab).spec("theirs")
    job_conf = [{"job_name": conf.pop("job_name")}, {"log_path": str(tmp_path / "logs")}]
    conf["job_conf"] = job_conf + yaml.safe_load(JOB_CONF.replace("DATA", str(data)))
    path = tmp_path / "conf.yml"
    path.write_text(yaml.safe_dump(conf, sort_keys=False))

    submitted = manager("submit", str(path), "--json")
    assert submitted.returncode == 0, submitted.stderr
    job = only(submitted)
    simulated = forked.follow(path, f"rounds={ROUNDS}", simulate=True)
    wait_for(lambda: step(lab.hosts[0], job) > ROUNDS)
    assert manager("stop", "theirs").returncode == 0
    nothing_left(job)
    assert manager("collect", "theirs").returncode == 0
    assert course(job["run_dir"])[:ROUNDS] == course(simulated)
    evaluations = trajectory(simulated)["evaluations"]
    assert trajectory(job["run_dir"])["evaluations"][: len(evaluations)] == evaluations
    command = [sys.executable, "-I", "-c", SCRIPT, Path(job["run_dir"], "ps", "training_perf")]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert said == "kuiper simple_cnn [0, 2, 4, 6] True True\n"
