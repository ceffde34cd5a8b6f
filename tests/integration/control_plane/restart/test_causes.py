"""A process records why it ended, and a search and a recovery decide on that, whatever the user's error says."""

import json
from pathlib import Path

import pytest

from kuiper.cluster.hosts.parallel import in_parallel, on_host
from kuiper.cluster.restart.observe import is_open
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.causes import causes_in_text
from kuiper.cluster.runs.watch import has_failed
from kuiper.errors import Cause, HostError
from tests.support.jobs import manager, write_spec

MINE = """
def step(model, batch, step, text):
    if step == 2:
        raise ValueError(text)
    return model(batch[0]).square().mean()
"""
CONF = {"algorithm": "parameter_server", "num_workers": 2, "steps": 6, "model": "mlp", "dataset": "digits", "self_check": False}
MISLEADING = "signal only works in main thread; diverged at 3; limits.duration; QuorumLost: the server is gone; first, ps: signal 9"


def failed(folder, **conf):
    (folder / "mine.py").write_text(MINE)
    spec = {"job_name": folder.name[-30:], "log_path": str(folder / "logs"), "allow": ["mine"], "job_conf": CONF | conf}
    (folder / "conf.yml").write_text(json.dumps(spec))
    done = manager("submit", str(folder / "conf.yml"), "--simulate", "--follow")
    assert done.returncode == 100, done.stdout + done.stderr
    [path] = folder.glob("logs/*/*/job.json")
    return ledger.load(path.parent)


def test_the_text_of_the_users_error_decides_nothing(tmp_path):
    job = failed(tmp_path, train_step={"_target_": "mine.step", "text": MISLEADING})
    for detailed in (True, False):
        [status] = watch.observe([ledger.load(job.run_dir)], detailed)
        assert MISLEADING in status.reason and status.causes == {Cause.ERROR}
        assert has_failed(job, status) and is_open(job, status)


def test_a_file_that_is_missing_at_the_start_is_not_retried(tmp_path):
    (tmp_path / "loader.py").write_text("def load(root):\n    open(root)\n")
    conf = CONF | {"dataset": {"_target_": "loader.load", "root": "absent"}}
    spec = write_spec(tmp_path, "job", conf, 0, mode="simulate", allow=["loader"], recover=True)
    done = manager("submit", str(spec), "--follow")
    [end] = [json.loads(path.read_text()) for path in tmp_path.glob("logs/job/*/ps/exit.json")]
    assert done.returncode == 100 and end["attempts"] == 1 and "'absent'" in end["first_error"]
    assert ledger.find("job")[0].resumes == 0


def test_a_run_that_stops_when_it_diverges_is_not_recovered(tmp_path):
    job = failed(tmp_path, optimizer={"sgd": {"lr": 1e6}}, on_divergence="stop")
    [status] = watch.observe([job], detailed=True)
    assert json.loads(Path(job.run_dir, "ps/exit.json").read_text())["error_cause"] == "diverged"
    assert status.causes == causes_in_text(status.reason) == {Cause.DIVERGED}
    assert has_failed(job, status) and not is_open(job, status)


@pytest.mark.parametrize(("reason", "expected"), [
    ("", []),
    ("ps: exit code 1: ValueError: signal only works in main thread", ["error"]),
    ("ps: exit code 1: RuntimeError: the solver diverged at 3, the server is gone", ["error"]),
    ("ps: signal 9", ["killed"]),
    ("ps: not started: cannot start python", ["not_started"]),
    ("ps: duration: limits.duration (5 s) is over", ["duration"]),
    ("ps: duration: Slurm's time limit is over, and no checkpoint is new", ["time_limit"]),
    ("ps: exit code 100: QuorumLost: 3 of 4; first, worker_12: signal 9", ["quorum_lost", "killed"]),
    ("1 of 3 processes failed; worker_1: exit code 4: Unreachable: the server is gone: it was silent", ["server_gone"]),
    ("ps on node1 ended at its start: exit code 100: JobFailed: it ended at round 8, and no checkpoint of it can be used: none", ["no_checkpoint"]),
    ("ps_2: the host was rebooted", ["rebooted"]),
])
def test_the_causes_of_earlier_releases_come_from_their_texts(reason, expected):
    assert causes_in_text(reason) == set(expected)


def test_errors_on_several_hosts_name_those_hosts_and_not_the_ones_in_their_texts():
    def work(name):
        with on_host(name):
            if name != "b":
                raise HostError("b: it does not accept the connection")

    with pytest.raises(HostError) as caught:
        in_parallel(work, "abc")
    assert caught.value.hosts == ("a", "c")
