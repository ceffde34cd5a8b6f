"""Eight submits at once into a project that has no runs yet."""

import json
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.cluster.jobs import begin, few

CONF = {"algorithm": "fedavg", "num_workers": 4, "dataset": "digits", "model": "softmax", "rounds": 2}
SCRIPT = "import os\nprint('accuracy', sum(os.path.getsize('data/' + name) for name in os.listdir('data') if name[0] != '.') / 1e5)\n"


def submit_eight(spec: Path) -> list[dict]:
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    commands = [begin("submit", str(spec), "--follow", "--json", "-o", f"job_name=job{number}", **pipes) for number in range(8)]
    outputs = [command.communicate() for command in commands]
    assert [command.returncode for command in commands] == [0] * 8, outputs
    jobs = [json.loads(out)[0] for out, _ in outputs]
    assert {job["state"] for job in jobs} == {"SUCCEEDED"} and len({job["run_id"] for job in jobs}) == 8
    return jobs


@pytest.mark.in_ci
def test_simulations_on_this_machine(trust, forked_jobs, tmp_path):
    spec = tmp_path / "conf.yml"
    spec.write_text(yaml.safe_dump({"job_name": "job", "mode": "simulate", "job_conf": CONF}))
    submit_eight(spec)
    assert len(list(tmp_path.glob("logs/.code/*"))) == 1


def test_scripts_that_copy_code_and_data_to_a_new_host(lab, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    project = tmp_path / "eight"
    (project / "data").mkdir(parents=True)
    for number in range(50):
        (project / "data" / str(number)).write_bytes(bytes([number]) * 100_000)
    (project / "main.py").write_text(SCRIPT)
    conf = {"script": {"command": "python main.py", "scores": ["accuracy {top_1}"]}}
    keys = few(lab, 1).spec("job", exp_path=str(tmp_path / "host"), log_path=str(project / "logs"), data=["data"], job_conf=conf)
    (project / "conf.yml").write_text(yaml.safe_dump(keys))
    for job in submit_eight(project / "conf.yml"):
        assert "accuracy 50.0" in Path(job["run_dir"], "ps/log").read_text()
