"""No process imports a library or loads a kernel after its wall clock has started."""

import json
import subprocess
import sys
from pathlib import Path
from unittest import mock

import yaml

from tests.combinations.covering import is_accepted, stored
from tests.combinations.features import DESTRUCTIVE, LARGE
from tests.combinations.jobs import job_of, refusal
from tests.support import forked

LEFT_OUT = {*LARGE, *DESTRUCTIVE, "init_from", "on_nan=stop", "on_divergence=stop", "train_step=lightning"}


def stage(spec, folder, simulate=False):
    """Write the run directory of a job, and return it."""
    hosts = {} if simulate else {"ps_ip": f"localhost:{min(2, spec['job_conf'].get('num_servers', 1))}", "worker_ips": ["localhost:1"]}
    (folder / "job.yml").write_text(yaml.safe_dump(spec | hosts | {"log_path": str(folder / "logs")}))
    with mock.patch.object(forked, "start"):
        staged = forked.Forked(folder / "job.yml", simulate=simulate)
    (staged.run_dir / "listening.json").write_text(json.dumps(staged.listening))
    return staged.run_dir


def loaded_late(run_dirs):
    """Run staged jobs from a fresh interpreter. Return what their processes loaded on the clock, by folder."""
    subprocess.run([sys.executable, "-m", "tests.support.cold_start", *run_dirs], check=True, cwd=Path(__file__).parents[2])
    folders = [path.parent for run_dir in run_dirs for path in run_dir.glob("*/tls")]
    assert len(folders) >= len(run_dirs)
    for folder in folders:
        assert (folder / "late.json").exists(), (folder / "log").read_text()
    return {str(folder): late for folder in folders if (late := json.loads((folder / "late.json").read_text()))}


def generated(root, choice):
    """Return the first generated job that has this choice and an attack, on the wall clock."""
    fitting = (ids for ids in stored() if choice in ids and LEFT_OUT.isdisjoint(ids) and is_accepted(ids, root))
    jobs = (job.changed(clock="wall", **({"deadline": 60} if job.has("deadline") else {})) for job in map(job_of, fitting))
    return next(job for job in jobs if job.conf.get("num_byzantine") and not refusal(job, root))


def test_generated_jobs_on_real_processes(root, tmp_path):
    choices = ["compressor=top_k", *(f"algorithm={name}" for name in ("fedavg", "byzsgd", "learn", "robust_gossip", "ad_psgd"))]
    assert loaded_late([stage(generated(root, choice).spec(root), tmp_path) for choice in choices]) == {}


def test_the_kernels_of_large_models(tmp_path):
    common = {"dataset": "digits", "model": {"mlp": {"hidden": [1024, 1024]}}, "num_workers": 3, "steps": 2, "clock": "wall"}
    confs = [
        {"algorithm": "all_reduce", "compressor": "sign_norm"},
        {"algorithm": "d_psgd"},
        {"algorithm": "parameter_server", "aggregator": "median", "attack": "optimal_alie", "num_byzantine": 1},
    ]
    assert loaded_late([stage({"job_name": "job", "job_conf": common | conf}, tmp_path, simulate=True) for conf in confs]) == {}
