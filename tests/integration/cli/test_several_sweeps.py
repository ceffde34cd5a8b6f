"""Runs of different sweeps of one spec are compared by their settings."""

import re
import subprocess
import sys

import pytest

from tests.support.jobs import ROOT

SPEC = """
job_name: tiny
mode: simulate
job_conf: {algorithm: parameter_server, num_workers: 5, dataset: iris, model: softmax, batch_size: 8, steps: 2, optimizer.lr: 0.05}
"""
SWEEPS = {
    "another axis": (["aggregator=median,average"], {("median", "0.05"), ("average", "0.05")}),
    "another fixed value": (["optimizer.lr=0.3,0.4", "aggregator=median"], {("median", "0.3"), ("median", "0.4")}),
}


@pytest.mark.parametrize("second", SWEEPS)
def test_a_table_of_two_sweeps_shows_what_each_run_had(second, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "conf.yml").write_text(SPEC)

    def manager(*arguments):
        return subprocess.check_output([sys.executable, str(ROOT / "manager.py"), *arguments], cwd=tmp_path, text=True)

    arguments, expected = SWEEPS[second]
    manager("submit", "conf.yml", "-f", "-q", "-m", "optimizer.lr=0.1,0.2")
    manager("submit", "conf.yml", "-f", "-q", "-m", *arguments)
    table = manager("report", *map(str, (tmp_path / "logs/tiny").iterdir()), "--table")
    rows = re.findall(r"^\| (\w+) +\| ([\d.]+) +\|", table, re.M)
    assert set(rows) == expected | {("average", "0.1"), ("average", "0.2")}
