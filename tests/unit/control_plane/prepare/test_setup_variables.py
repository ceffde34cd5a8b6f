"""In a local simulation, the variables of the user's shell take precedence over setup_commands."""

import json
import os
import subprocess
from pathlib import Path

import pytest
import yaml

from kuiper.agent.supervisor import with_setup
from kuiper.cluster.prepare.survey import guarded, unguarded

CONF = {
    "algorithm": "all_reduce", "num_workers": 4, "dataset": "iris", "model": "softmax", "batch_size": 1, "steps": 2,
}  # fmt: skip


def variables(commands: list[str], ours: dict[str, str], own: dict[str, str]) -> dict[str, str]:
    """The environment of a process after its setup commands."""
    words = with_setup(guarded(commands, ours), ["env", "-0"])
    base = {key: os.environ[key] for key in ("PATH", "HOME")}
    done = subprocess.run(words, env={**base, **own, **ours}, capture_output=True, text=True, check=True)
    return dict(line.split("=", 1) for line in done.stdout.split("\0") if "=" in line)


@pytest.mark.parametrize(
    ("command", "own", "expected"),
    [("export KUIPER_DATA=/cluster", {"KUIPER_DATA": "/my data; $(x) 'y'"}, {"KUIPER_DATA": "/my data; $(x) 'y'"}),
     ("export KUIPER_DATA=/data/cluster", {"KUIPER_DATA": "/data"}, {"KUIPER_DATA": "/data"}),
     ("export KUIPER_DATA=/cluster", {}, {"KUIPER_DATA": "/cluster"}),
     ("export WANDB_MODE=online", {"WANDB_MODE": "offline"}, {"WANDB_MODE": "offline"}),
     ("unset http_proxy", {"http_proxy": "http://p"}, {"http_proxy": "http://p"}),
     ("set -eu; unset http_proxy", {"http_proxy": "http://p"}, {"http_proxy": "http://p"}),
     ("export OMP_NUM_THREADS=4", {}, {"OMP_NUM_THREADS": "4"}),  # `threads` has set it, not the user
     ("export PATH=/env/bin:$PATH VIRTUAL_ENV=/env", {"VIRTUAL_ENV": "/mine"}, {"VIRTUAL_ENV": "/env"}),
     ("export XDG_DATA_DIRS=/more:$XDG_DATA_DIRS", {"XDG_DATA_DIRS": "/a:/b"}, {"XDG_DATA_DIRS": "/more:/a:/b"}),
     ("export NEW=1", {"LINES_OF": "two\nlines"}, {"NEW": "1", "LINES_OF": "two\nlines"})],
)  # fmt: skip
def test_own_variables_win_over_setup_commands(command: str, own: dict, expected: dict) -> None:
    found = variables([command], {"OMP_NUM_THREADS": "1"}, own)
    assert {key: found.get(key) for key in expected} == expected
    assert "PATH=/env" not in command or found["PATH"].startswith("/env/bin:")
    assert unguarded(guarded([command], [])) == [command] and guarded([], []) == [] == unguarded([])


def test_it_is_so_in_a_simulation_and_only_there(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    spec = {"job_name": "x", "log_path": str(tmp_path), "ps_ip": "localhost", "worker_ips": ["localhost:1"],
            "setup_commands": ["export KUIPER_DATA=/cluster"], "job_conf": CONF}
    (tmp_path / "conf.yml").write_text(yaml.safe_dump(spec))
    from kuiper.cluster import submit
    from kuiper.cluster.prepare import compose
    from kuiper.cluster.prepare.code import Lease
    from kuiper.config.load import load

    for simulate in (True, False):
        one = load(tmp_path / "conf.yml", (), simulate)
        config = compose.compose_checked(one, simulate)
        snapshot = submit.snapshot_of(one)
        with Lease() as lease:
            prepared_hosts = submit.prepare(one, [config], snapshot, lambda *_: None, lease)
        [job] = submit.draft_jobs(one, [config], prepared_hosts)
        files = submit.job_files(one, config, job, prepared_hosts, snapshot, {}, "", submit.MemoryOrders(one, ()).of(config, snapshot))
        orders = [json.loads(file.data) for file in files if file.path.name == "agent.json"]
        assert orders and all((len(order["setup_commands"]) == 3) is simulate for order in orders)
