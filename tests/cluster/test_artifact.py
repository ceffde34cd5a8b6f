"""The artifact of a job on other hosts names none of them, and is read and replayed without them."""

import json
import platform
from pathlib import Path

import pytest
import yaml

from tests.cluster.jobs import SHORT, status
from tests.support.artifacts import contents, says, traces, unpacked, written
from tests.support.jobs import follow

RECORDS = "environment.json", "exit.json", "device.json", "data.json", "code.json", "setup.json"


@pytest.mark.parametrize("launcher", ["ssh", "slurm"])
def test_no_record_of_the_surroundings_enters_an_artifact(launcher, site, tmp_path, monkeypatch):
    monkeypatch.setenv("TOKEN", "secret-marker")
    conf = {**SHORT, "dataset": "iris", "num_workers": site.workers, "f": 0, "checkpoint_interval": 2}
    path = site.spec(tmp_path, "away", conf, setup_commands=["export SITE=setup-marker"], secrets=["TOKEN"])
    spec = yaml.safe_load(path.read_text())
    spec.get("launcher", {}).get("slurm", {})["extra"] = ["--comment=account-marker"]
    path.write_text(yaml.safe_dump(spec))
    job = follow(path)
    hosts = {process["host"] for process in status("away")["processes"]} - {"localhost"}
    says("collect", "away", "--checkpoints")
    says("report", "away", "--table", "-o", "table.md")
    table, run_dir = Path("table.md").read_text(), Path(job["run_dir"])
    for record in (path for name in RECORDS for path in run_dir.rglob(name)):
        record.write_text(json.dumps(json.loads(record.read_text()) | {"field_of_a_later_release": "field-marker"}))
    with (run_dir / "ps/metrics.jsonl").open("a") as metrics:
        metrics.write('{"event": "note", "time": 1.0, "where": "event-marker", "nested": [{"text": "event-marker"}]}\n')
    (run_dir / "ps/other.txt").write_text("file-marker")

    assert written("away", tmp_path / "away.zip", "--checkpoints")["findings"] == []
    names = [json.loads(each.read_text())["hostname"] for each in run_dir.rglob("environment.json")]
    logins = [site.lab.key.name, *(str(host.home) for host in site.lab.hosts)] if launcher == "ssh" else []
    markers = ["marker", str(tmp_path), str(Path.home()) + "/", *logins, *(f'"{name}"' for name in (*names, platform.node())), *hosts]
    assert hosts and traces(tmp_path / "away.zip", markers) == []
    config = yaml.safe_load(contents(tmp_path / "away.zip")[f"logs/away/{job['run_id']}/config.yaml"])
    assert launcher == "slurm" or [each["host"] for each in config["processes"]] == ["host-1", "host-2", "host-3"]

    site.leave()
    try:
        unpacked(tmp_path / "away.zip", tmp_path / "reviewer", monkeypatch)
        says("report", "away", "--table", "-o", "table.md")
        assert Path("table.md").read_text() == table and "SUCCEEDED" in says("status", "away").stdout
        assert says("run", "away", "--from-step", "0").stdout.startswith("all 4 digests equal")
        says("check", "away.yml", "--simulate")
    finally:
        site.come_back()
