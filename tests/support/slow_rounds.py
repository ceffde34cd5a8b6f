"""A job with slow rounds and a model above 2^20 parameters, which is stopped in the middle of its second round."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import torch
from safetensors.torch import load_file

import kuiper
from tests.support.faults import wait_for
from tests.support.jobs import events, manager, own_choice, trajectory
from tests.support.simulating import simulate

BASE = {"dataset": "digits", "model": {"mlp": {"hidden": [1024, 1024]}}, "num_workers": 2, "batch_size": 8,
        "eval_interval": 1, "schedule": "slow", "engine": "sequential"}
FAMILIES = {
    "federated": BASE | {"rounds": 4, "algorithm": {"scaffold": {"clients_per_round": 2, "overcommit": 1.0, "local_steps": 1}}},
    "synchronous": BASE | {"steps": 4, "algorithm": "parameter_server", "worker_momentum": 0.5},
    "gossip": BASE | {"steps": 4, "algorithm": "d_psgd", "topology": "complete"},
    "byzantine": BASE | {"steps": 4, "algorithm": {"byzsgd": {"asynchronous": False, "variant": "median"}}, "num_servers": 2},
}
KEYS = {"allow": ["slow"], "limits": {"grace": 6}}
# While the gate exists, round 1 is longer than that grace period, and round 2 does not end.
SLOW = """
import functools, pathlib, time

GATE = pathlib.Path({gate!r})

@functools.cache
def slow(step, steps):
    if step == 0 and GATE.exists():
        time.sleep(6.5)
    while step == 1 and GATE.exists():
        GATE.with_name("waiting").touch()
        time.sleep(0.05)
    return 1.0
"""


def succeed(*words):
    done = manager(*words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def close_gate(folder):
    own_choice(folder, "schedule", "slow", SLOW.format(gate=str(folder / "gate")))
    (folder / "gate").touch()


def assert_stop_keeps_the_round(spec, conf, command="submit", interrupt=None):
    """Start the job of a spec that has `KEYS`, stop it, check its model, and resume it."""
    folder = spec.parent
    close_gate(folder)
    with ThreadPoolExecutor(1) as pool:
        started = pool.submit(manager, *command.split(), str(spec))
        try:
            wait_for(lambda: (folder / "waiting").exists() or (started.done() and started.result().returncode))
            assert (folder / "waiting").exists(), started.result().stderr
            unit = "round" if "rounds" in conf else "step"
            wait_for(lambda: f"checkpoint of {unit} 1" in succeed("status", "job"), 30)
            if interrupt:
                interrupt(json.loads(manager("status", "job", "--json").stdout)[0])
                manager("wait", "job")
        finally:
            stopped = manager("stop", "job", "--grace", "60")  # A busy disk may need more than the 6 s of the spec.
    assert f"from {unit} 1" in stopped.stdout and "not saved" not in stopped.stdout
    succeed("collect", "job")
    run_dir = Path(json.loads(manager("status", "job", "--json").stdout)[0]["run_dir"])
    assert json.loads((run_dir / "ps" / "model.json").read_text())["step"] == 1 and not list(run_dir.rglob(".*tmp*"))
    steady = conf | {"schedule": "constant"}
    expected = load_file(simulate(folder / "short", steady | {f"{unit}s": 1}) / "ps" / "model.safetensors")
    assert sum(map(torch.numel, expected.values())) > 2**20
    torch.testing.assert_close(dict(kuiper.load(run_dir).model().state_dict()), expected, rtol=0, atol=0)
    (folder / "gate").unlink()
    succeed("resume", "job", "--follow")
    assert [event["step"] for event in events(run_dir, "resumed")] == [1]
    assert trajectory(run_dir)["evaluations"] == trajectory(simulate(folder / "whole", steady))["evaluations"]
    return run_dir
