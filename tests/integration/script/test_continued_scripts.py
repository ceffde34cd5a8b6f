"""Scripts that are interrupted, and that continue from their own checkpoints or begin again."""

import json
import os
import signal
import sys
from pathlib import Path

import pytest

from kuiper.agent import processes
from kuiper.record.metrics import read_metrics
from tests.support.continuing_script import ROUNDS, SCRIPT, SOURCE, make_gates  # noqa: F401 - the fixture `gates`
from tests.support.faults import kill_together, wait_for
from tests.support.jobs import manager, only, wait_over
from tests.support.scripts import WAITS, curve, log_of, output, project, submitted, write_files
from tests.wandb_server import log_in, serve  # noqa: F401 - the fixture `server`

TWO = {"ps_ip": "localhost", "worker_ips": ["localhost"]}


def status():
    return only(manager("status", "job", "--json"))


def stopped_in(gates, spec, step):
    ranks = 1 + ("worker_ips" in spec.read_text())
    gates.close(step)
    output("submit", spec)
    gates.await_arrival(step, ranks)
    output("stop", "job")
    gates.open(step)


def assert_whole(job):
    events = [each for each in read_metrics(Path(job["run_dir"], "ps/metrics.jsonl")) if each["event"] == "step"]
    assert curve(job) == ROUNDS and [each["step"] for each in events] == list(ROUNDS) and not job["caveats"]
    assert [each["clock"] for each in events] == sorted(each["clock"] for each in events)


@pytest.mark.parametrize("keys", [{}, TWO], ids=["one", "two"])
@pytest.mark.parametrize("kind", ["resumes", "weights", "plain", "flag"])
def test_a_stopped_script_ends_with_the_curve_of_an_unbroken_run(tmp_path, gates, kind, keys):
    script = SCRIPT | {"flags": {"kind": kind}} | ({"resume": "--resume ${script.flags.kind}"} if kind == "flag" else {})
    stopped_in(gates, project(tmp_path, SOURCE, script, **keys), 7)
    output("resume", "job", "--follow")
    job = status()
    assert_whole(job)
    assert (log_of(job).count("Round 3 ") == 1) == (kind in ("resumes", "flag"))
    for rank in range(1 + bool(keys)):
        assert Path(job["run_dir"], f"work/project/saved/1-{rank}").read_text() == "12"
    assert Path(job["run_dir"], "work.1").exists() == (kind in ("weights", "plain"))


@pytest.mark.parametrize("keys", [{}, TWO], ids=["one", "two"])
def test_a_script_that_fails_in_its_used_folder_keeps_its_rounds_until_a_retry(tmp_path, gates, keys):
    stopped_in(gates, project(tmp_path, SOURCE, SCRIPT | {"flags": {"kind": "mkdir"}}, **keys), 7)
    gates.close(1)  # Rank 0 does not begin again before the other one has failed.
    shown = output("resume", "job", "--follow", code=100)
    assert "FileExistsError" in shown and "`retry`" in shown and wait_over("job") == 100
    assert curve(status()) == {step: ROUNDS[step] for step in range(1, 7)}
    (gates.folder / "1").unlink()
    output("retry", "job", "--follow")
    assert_whole(status())


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("command", ["submit", "resume"])
def test_a_corrected_script_resume_continues_after_a_failed_continuation(tmp_path, gates, command):
    source, script = SOURCE.replace("os.makedirs(", "assert args.resume != 'wrong'\nos.makedirs("), SCRIPT | {"flags": {"kind": "flag"}}
    stopped_in(gates, project(tmp_path, source, script | {"resume": "--resume wrong"}, study=STUDY), 7)
    assert "AssertionError" in output("resume", "job", "--follow", code=100)
    first = status()
    output(command, project(tmp_path, source, script | {"resume": "--resume flag"}, study=STUDY), "--follow")
    assert_whole(job := status())
    assert job["run_id"] == first["run_id"] and log_of(job).count("Round 3 ") == 1


def test_a_continued_seed_that_trains_longer_than_the_others_is_left_out(tmp_path, gates):
    source = SOURCE.replace("range(first, 13)", "range(first, first + 12)").replace("    gate(step)", "    args.seed != 2 or gate(step)")
    stopped_in(gates, project(tmp_path, source, SCRIPT | {"flags": {"seed": "${seed}"}}, study={"grid": {"seed": [1, 2, 3]}, "parallel": 1}), 7)
    summary = output("submit", tmp_path / "conf.yml", "--follow")
    table = output("report", "job", "--table")
    assert "62.00" in table
    for shown in (summary, table):
        assert "seed=2 to round 18" in shown and "before their other seeds" not in shown


@pytest.mark.parametrize("keys", [{}, TWO], ids=["one", "two"])
def test_recover_continues_as_long_as_the_script_gets_further(tmp_path, gates, keys):
    gates.close(3, 6, 9)
    output("submit", project(tmp_path, SOURCE, SCRIPT, recover={"attempts": 1}, **keys))
    for step in (3, 6, 9):
        gates.kill_at(step, 1 + bool(keys))
    assert wait_over("job") == 0
    assert_whole(status())
    assert log_of(status()).count("Round 2 ") == 1


@pytest.mark.parametrize("keys", [{}, TWO], ids=["one", "two"])
@pytest.mark.parametrize("victim", ["script", "supervisor", "stop"])
def test_an_interruption_before_the_first_new_round_loses_nothing(tmp_path, gates, victim, keys):
    stopped_in(gates, project(tmp_path, SOURCE, SCRIPT, **keys), 7)
    gates.close(7)
    output("resume", "job")
    pid = gates.await_arrival(7, 1 + bool(keys))[-1]
    for saved in Path(status()["run_dir"]).glob("work/project/saved/*"):
        saved.write_text("half written")
    if victim == "stop":
        output("stop", "job")
    else:
        os.kill(pid if victim == "script" else status()["processes"][0]["pid"], signal.SIGKILL)
        assert wait_over("job") == 100
    assert curve(status()) == {step: ROUNDS[step] for step in range(1, 7)}
    gates.open(7)
    output("resume", "job", "--follow")
    assert_whole(status())
    assert log_of(status()).count("Round 1 ") == 1


STUDY = {"grid": {"seed": [1]}}
READS_DATA = SOURCE.replace("50 + trained", "int(open('data/base').read()) + trained")


def kill_everything(job):
    kill_together([who["pid"] for who in processes.marked(KUIPER_RUN=job["run_id"])])
    wait_for(lambda: not processes.marked(KUIPER_RUN=job["run_id"]))


def test_submit_continues_a_stopped_script_of_a_study(tmp_path, gates):
    spec = project(tmp_path, SOURCE, SCRIPT | {"flags": {"kind": "flag"}, "resume": "--resume flag"}, study=STUDY)
    stopped_in(gates, spec, 7)
    first = status()
    [job] = submitted(spec)
    assert_whole(job)
    assert job["run_id"] == first["run_id"] and log_of(job).count("Round 3 ") == 1


@pytest.mark.parametrize(("name", "value"), [("last.toml", "open('last.toml').read()[4:]"), ("last.py", "__import__('last').x")])
def test_submit_starts_afresh_after_an_edit_of_a_file_that_the_script_has_yet_to_read(tmp_path, gates, name, value):
    write_files(tmp_path, {name: "x = 70"})
    spec = project(tmp_path, SOURCE + f"print('Round 13 accuracy', {value})", SCRIPT, study=STUDY)
    stopped_in(gates, spec, 7)
    write_files(tmp_path, {name: "x = 80"})
    assert f"from the beginning, since spec/{name}" in output("submit", spec, "--follow")
    assert curve(status())[13] == 80


@pytest.mark.parametrize("how", ["stop", "power cut"])
def test_resume_refuses_edited_data_and_submit_starts_afresh(tmp_path, gates, how):
    write_files(tmp_path, {"data/base": "10"})
    spec = project(tmp_path, READS_DATA, SCRIPT, data=["data"], study=STUDY)
    gates.close(7)
    output("submit", spec)
    gates.await_arrival(7)
    wait_for(lambda: status()["processes"][0]["step"])
    first = status()
    output("stop", "job") if how == "stop" else kill_everything(first)
    gates.open(7)
    write_files(tmp_path, {"data/base": "50"})
    assert "DifferentData" in output("resume", "job", "--follow", code=100)
    assert "kuiper resume" not in output("status", "job")
    [job] = submitted(spec)
    assert job["run_id"] != first["run_id"] and curve(job) == ROUNDS


def test_a_run_that_continued_with_more_data_is_not_reused(tmp_path, gates):
    write_files(tmp_path, {"data/base": "50"})
    spec = project(tmp_path, READS_DATA, SCRIPT, data=["data"], study=STUDY)
    stopped_in(gates, spec, 7)
    write_files(tmp_path, {"data/more": "1"})
    output("resume", "job", "--follow")
    assert "data (changed)" in output("plan", spec)


def test_data_that_another_seed_has_seen_edited_is_changed_and_not_missing(tmp_path, gates):
    write_files(tmp_path, {"data/base": "10"})
    source = READS_DATA.replace("for step in", "args.seed == 1 or gate(0)\nfor step in")
    spec = project(tmp_path, source, SCRIPT | {"flags": {"seed": "${seed}"}}, data=["data"], study={"grid": {"seed": [1, 2]}, "parallel": 1})
    gates.close(0)
    output("submit", spec)
    gates.await_arrival(0)
    write_files(tmp_path, {"data/base": "50"})
    gates.open(0)
    assert wait_over("job") == 0 and "data (changed)" in output("plan", spec)


def test_a_checkpoint_under_data_is_no_edit_after_power_cuts_and_the_watcher_says_that_it_may_continue(tmp_path, gates):
    gates.close(4, 8)
    output("submit", project(tmp_path, SOURCE, SCRIPT, data=["saved"], recover=True))
    for step in (4, 8):
        gates.await_arrival(step)
        wait_for(lambda step=step: (status()["processes"][0]["step"] or 0) >= step - 2)
        kill_everything(status())
        gates.open(step)
    assert wait_over("job") == 0
    job = status()
    assert curve(job) == ROUNDS and log_of(job).count("Round 2 ") == 1
    said = Path(job["run_dir"], "watcher.log").read_text()
    assert "own checkpoint" in said and "from the beginning" not in said


def test_ranks_that_continue_from_different_rounds_fail_until_a_retry(tmp_path, gates):
    """Only rank 0 has a checkpoint, as on hosts without a shared disk. The other outlasts it."""
    source = SOURCE + """
import pathlib
ended = pathlib.Path(args.gates, "ended")
if rank == 0:
    ended.with_name("first").write_text(str(first)), ended.touch()
else:
    while not ended.exists():
        time.sleep(0.02)
    ended.unlink()
    assert ended.with_name("first").read_text() == "1", "out of step"
"""
    spec = project(tmp_path, source, SCRIPT, study=STUDY, **TWO)
    stopped_in(gates, spec, 7)
    assert "out of step" in output("resume", "job", "--follow", code=100) and wait_over("job") == 100
    assert "out of step" in submitted(spec, code=100)[0]["reason"] and wait_over("job") == 100
    output("retry", "job", "--follow")
    assert_whole(status())


def test_a_script_that_had_finished_its_last_round_keeps_its_curve(tmp_path, gates):
    stopped_in(gates, project(tmp_path, SOURCE, SCRIPT), 13)
    output("resume", "job", "--follow")
    assert curve(status()) == ROUNDS and "round 12" in status()["caveats"]["doubtful scores"]


def test_a_continued_run_is_read_again_with_other_patterns_and_depends_on_all_that_it_read(tmp_path, gates):
    source = "import os\nos.path.exists('saved') or open('first.toml').read()\n" + SOURCE
    write_files(tmp_path, {"first.toml": "1"})
    script, study = SCRIPT | {"flags": {"every": 4}}, {"grid": {"seed": [1]}}
    stopped_in(gates, project(tmp_path, source, script, study=study), 7)
    output("resume", "job", "--follow")
    first = status()
    assert log_of(first).count("Round 5 ") == 2
    [job] = submitted(project(tmp_path, source, script | {"scores": ["Round {step} accuracy {top_1-50}"], "resume": "-"}, study=study))
    assert job["run_id"] == first["run_id"] and curve(job) == {step: step for step in ROUNDS} and not job["caveats"]
    write_files(tmp_path, {"first.toml": "2"})
    assert submitted(tmp_path / "conf.yml")[0]["run_id"] != first["run_id"]


@pytest.mark.parametrize(("kind", "mode"), [("resumes", "a"), ("resumes", "w"), ("weights", "a"), ("weights", "w")])
def test_scores_in_a_file_continue_too(tmp_path, gates, kind, mode):
    source = f"import sys\nsys.stdout = open('log.txt', {mode!r}, buffering=1)\n" + SOURCE
    write_files(tmp_path, {"log.txt": "Round 99 accuracy 99\n"})
    stopped_in(gates, project(tmp_path, source, SCRIPT | {"flags": {"kind": kind}, "files": ["log.txt"]}), 7)
    output("resume", "job", "--follow")
    assert_whole(status())


def test_a_checkpoint_under_data_keeps_the_earlier_rounds_and_reruns_no_seed(tmp_path, gates):
    source = SOURCE.replace("50 + trained", "round(90 - 4 * abs(step - 8) + args.seed / 10, 1)").replace("    gate(step)", "    args.seed == 1 or gate(step)")
    spec = project(tmp_path, source, SCRIPT | {"flags": {"seed": "${seed}"}}, data=["saved"], study={"grid": {"seed": [1, 2]}, "parallel": 1})
    stopped_in(gates, spec, 11)
    output("resume", "job", "--follow")
    table = output("report", "job", "--table", "--at", "best", "--value", "top_1", "--value", "rounds_to_target", "--target", "70")
    assert "90.15" in table
    jobs = json.loads(manager("status", "job", "--json").stdout)
    assert [list(curve(job)) for job in jobs] == [list(ROUNDS)] * 2
    assert [job["run_id"] for job in submitted(spec)] == [job["run_id"] for job in jobs]


def test_wandb_gets_every_round_once(tmp_path, gates, server):
    log_in(server)
    stopped_in(gates, project(tmp_path, SOURCE, SCRIPT | {"flags": {"every": 4}}, {"tracker": {"wandb": {"mode": "online"}}}), 7)
    output("resume", "job", "--follow")
    [sent] = server.runs.values()
    assert sent.points("test/top_1") == list(ROUNDS.items())


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("command", ["python main.py", "bash run.sh"])
def test_a_seed_that_exits_with_0_at_sigterm_is_not_complete(tmp_path, command):
    source = """
        import os, signal, sys
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        for step in range(1, 13):
            print(f"Round {step} accuracy {7 * step}")
            if step == 4 and sys.argv[2] == "2":
                os.kill(os.getpid(), signal.SIGTERM)
    """
    write_files(tmp_path, {"run.sh": 'python main.py "$@"\necho done'})
    spec = project(tmp_path, source, SCRIPT | {"command": command, "flags": {"seed": "${seed}"}}, study={"grid": {"seed": [1, 2, 3]}})
    jobs = submitted(spec, code=100)
    assert [job["state"] for job in jobs] == ["SUCCEEDED", "FAILED", "SUCCEEDED"] and "SIGTERM" in jobs[1]["reason"]
    assert "84.00" in output("report", "job", "--table")


def test_a_script_may_end_its_own_helpers_with_sigterm(tmp_path):
    helper = "import pathlib, signal, sys, time\nsignal.signal(signal.SIGTERM, lambda *_: sys.exit())\npathlib.Path(sys.argv[1]).touch()\ntime.sleep(1000)"
    source = WAITS + """
import subprocess, sys
started = subprocess.Popen([sys.executable, "helper.py", "started"]).pid
if not (forked := os.fork()):
    sys.argv[1:] = ["forked"]
    import helper
for name in ("started", "forked", "background"):
    wait_for(name)
for pid in (started, forked):
    os.kill(pid, 15), os.waitpid(pid, 0)
print("Round 1 accuracy 50")
"""
    write_files(tmp_path, {"helper.py": helper, "run.sh": "python helper.py background &\npython main.py\nkill $!\nwait"})
    [job] = submitted(project(tmp_path, source, SCRIPT | {"command": "bash run.sh"}))
    assert curve(job) == {1: 50} and not job["caveats"]


@pytest.mark.full_run
@pytest.mark.parametrize(("bars", "words"), [("[L.pytorch.callbacks.TQDMProgressBar()]", "val_acc="), ("None", "val_acc: ")], ids=["tqdm", "default"])
def test_lightnings_progress_bar_counts_as_last_shown(tmp_path, bars, words):
    source = """
        from kuiper.models._torchvision import import_torchvision
        import_torchvision()
        import lightning as L, torch

        class Net(L.LightningModule):
            def __init__(self):
                super().__init__()
                self.layer = torch.nn.Linear(1, 1)
            def training_step(self, x, _):
                return self.layer(x).pow(2).mean()
            def validation_step(self, x, _):
                self.log_dict(dict.fromkeys(["a_long_name", "another_long_name", "yet_another_long_name"], 1.0), prog_bar=True)
                self.log("val_acc", 0.5 + self.current_epoch / 10, prog_bar=True)
            def configure_optimizers(self):
                return torch.optim.SGD(self.parameters(), 0.1)

        data = torch.utils.data.DataLoader(torch.ones(8, 1), 2)
        L.Trainer(max_epochs=4, logger=False, enable_checkpointing=False, callbacks=BARS).fit(Net(), data, data)
    """.replace("BARS", bars)
    [job] = submitted(project(tmp_path, source, {"command": f"{sys.executable} main.py", "scores": ["Epoch {step+1}{} " + words + "{top_1*100}"]}))
    assert curve(job) == {1: 50, 2: 60, 3: 70, 4: 80} and not job["caveats"]


@pytest.mark.parametrize("kind", ["resumes", "weights"])
def test_an_evaluation_before_the_first_round_decides_nothing(tmp_path, gates, kind):
    source = SOURCE.replace("for step in range(first", "print(f'Round 0 accuracy {50 + trained}')\nfor step in range(first")
    stopped_in(gates, project(tmp_path, source, SCRIPT | {"flags": {"kind": kind}}), 7)
    output("resume", "job", "--follow")
    job = status()
    assert curve(job) == {0: 50} | ROUNDS and not job["caveats"] and (log_of(job).count("Round 3 ") == 1) == (kind == "resumes")


@pytest.mark.parametrize("command", ["resume", "submit"])
def test_script_resume_may_be_added_after_a_stop(tmp_path, gates, command):
    script, study = SCRIPT | {"flags": {"kind": "flag"}}, {"grid": {"seed": [1]}}
    stopped_in(gates, project(tmp_path, SOURCE, script, study=study), 7)
    shown = output(command, project(tmp_path, SOURCE, script | {"resume": "--resume flag"}, study=study), "--follow")
    assert_whole(status())
    assert log_of(status()).count("Round 3 ") == 1 and "fork" not in shown


def test_script_resume_does_not_continue_from_the_checkpoint_of_a_run_by_hand(tmp_path, gates):
    write_files(tmp_path, {"saved/1-0": "9"})
    stopped_in(gates, project(tmp_path, SOURCE, SCRIPT | {"flags": {"kind": "flag", "every": 9}, "resume": "--resume flag saved/1-0"}), 2)
    assert "ignore: [saved]" in output("resume", "job", "--follow", code=100) and curve(status()) == {1: 51}
