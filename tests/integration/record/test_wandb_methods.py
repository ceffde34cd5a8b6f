"""The runs of named methods in wandb."""

import json
from pathlib import Path

from tests.support.artifacts import says
from tests.wandb_server import log_in, serve  # noqa: F401 - the fixture `server`


def test_a_run_has_the_name_of_its_method_in_the_group_of_its_study(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    log_in(server)
    conf = {"algorithm": "fedavg", "num_workers": 10, "dataset": "iris", "model": "softmax", "rounds": 2,
            "tracker": {"wandb": {"mode": "online", "project": "p"}}}
    methods = {"FedAvg": {}, "FedProx (μ)": {"algorithm": "fedprox"}}
    Path("s.yml").write_text(json.dumps({"job_name": "s", "mode": "simulate", "study": {"methods": methods}, "job_conf": conf}))
    says("submit", "s.yml", "--follow")
    assert {(run.group, run.name, json.loads(run.config)["method"]["value"]) for run in server.runs.values()} == {
        ("s", f"method={name}", name) for name in methods}
