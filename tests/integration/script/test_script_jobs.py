"""Script jobs on this machine, against the same commands by hand."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kuiper.agent import processes, timeouts
from kuiper.work import folder as work_folder
from tests.support.cards import Smi
from tests.support.faults import wait_for
from tests.support.jobs import manager, only, wait_over
from tests.support.scripts import (
    DDP,
    RANKS,
    RANKS_SCRIPT,
    TRAIN,
    WAITS,
    curve,
    git,
    log_of,
    output,
    project,
    submitted,
    write_files,
)

needs_git = pytest.mark.skipif(not shutil.which("git"), reason="needs git")
STUDY = {"grid": {"script.flags.lr": [0.1, 0.2], "seed": [1, 2]}}
SEEDED = {"flags": {"seed": "${seed}"}}
THREE = {"ps_ip": "localhost", "worker_ips": ["localhost:2"]}
PAIR = {"grid": {"seed": [1, 2]}}


def by_hand(folder, *arguments):
    printed = subprocess.run([sys.executable, "main.py", *arguments], cwd=folder, capture_output=True, text=True).stdout
    return {step: pytest.approx(100 * float(text)) for step, text in enumerate(re.findall(r"accuracy: (.*)", printed), 1)}


def status():
    return only(manager("status", "job", "--json"))


def run_ids(folder):
    return sorted(path.parent.name for path in (folder / "logs" / "job").rglob("job.json"))


@pytest.mark.quick
def test_a_study_gives_the_numbers_of_the_commands_by_hand(tmp_path):
    jobs = submitted(project(tmp_path, script=SEEDED, study=STUDY))
    for job, (lr, seed) in zip(jobs, [(lr, seed) for lr in ("0.1", "0.2") for seed in "12"], strict=True):
        assert curve(job) == by_hand(tmp_path, "--lr", lr, "--seed", seed)
        assert not job["caveats"]
    assert "Test accuracy: " in output("logs", jobs[0]["run_id"])
    assert "4 done" in output("plan", tmp_path / "conf.yml")


def test_an_edit_of_the_scores_reruns_nothing(tmp_path):
    for name, keys in (("study", {"study": PAIR}), ("single", {})):
        folder = tmp_path / name
        first = submitted(project(folder, script={"scores": ["Accuracy is {top_1}"]}, **keys))
        assert "no scores" in first[0]["caveats"]
        before = run_ids(folder)

        right = submitted(project(folder, **keys))
        assert curve(right[0]) == by_hand(folder) and not right[0]["caveats"]
        losses = submitted(project(folder, script={"scores": ["train loss {loss}"]}, **keys))
        assert curve(losses[0], "loss") == {1: 1.0, 2: 0.5, 3: 0.333}
        assert "loss 0.333" in output("status", losses[0]["run_id"])
        assert run_ids(folder) == before


def test_the_summary_of_a_study_says_once_why_its_jobs_have_no_scores(tmp_path):
    said = output("submit", project(tmp_path, script={"scores": ["Accuracy is {top_1}"]}, study=PAIR), "--follow")
    assert " ".join(said.split()).count("no scores: ") == 1
    assert " logs " in said.rpartition("next:")[2]


def test_a_score_with_two_values_per_round_is_left_out_until_the_pattern_names_its_title(tmp_path):
    source = WAITS + f"""
print("Round 0\\nShared\\nTest accuracy: 0.3")
wait_for({str(tmp_path / ".go")!r})
print("Personal\\nTest accuracy: 0.6\\nRound 1\\nShared\\nTest accuracy: 0.4\\nPersonal\\nTest accuracy: 0.7")
"""
    output("submit", project(tmp_path, source))
    wait_for(lambda: status()["evaluation"])
    (tmp_path / ".go").touch()
    assert wait_over("job") == 0 and not (first := status())["evaluation"] and "no scores" in first["caveats"]
    assert not Path(first["run_dir"], "ps/training_perf").exists()
    [job] = submitted(project(tmp_path, source, {"scores": ["Round {step+1}", "Personal\nTest accuracy: {top_1*100}"]}))
    assert job["run_id"] == first["run_id"] and curve(job) == {1: 60, 2: 70} and not job["caveats"]


def test_another_study_with_other_patterns_leaves_the_scores_of_the_first_alone(tmp_path):
    spec = project(tmp_path, study=PAIR)
    first = submitted(spec)
    other = submitted(spec, "-o", "job_name=other", "-o", "script.scores=['train loss {top_1*100}']")
    assert curve(other[0]) == {1: 100, 2: 50, 3: 33.3} and curve(first[0]) == by_hand(tmp_path)


@pytest.mark.parametrize(("edit", "reruns"), [
    ({"plot.py": "x = 2", "new.txt": ""}, False),
    ({"helper.py": "x = 1  # a comment"}, False),
    ({"helper.py": "x = 2"}, True),
    ({"split_3.toml": "2"}, True),
    ({"data/samples.txt": "2"}, True),
])
def test_a_run_depends_on_the_files_that_it_read(tmp_path, edit, reruns):
    source = "import helper, subprocess\nsubprocess.run(['cat', f'split_{1 + 2}.toml'])\n" + TRAIN
    write_files(tmp_path, {"helper.py": "x = 1", "plot.py": "x = 1", "split_3.toml": "1", "data/samples.txt": "1"})
    if not work_folder._records_access(tmp_path / ".probe", tmp_path / "plot.py") and "plot.py" in edit:
        reruns = True  # This file system records no reads, so every file counts.
    spec = project(tmp_path, source, study=PAIR, data=["data"])
    submitted(spec)
    write_files(tmp_path, edit)
    submitted(spec)
    assert len(run_ids(tmp_path)) == (4 if reruns else 2)


@needs_git
def test_a_job_works_in_its_own_copy_and_keeps_only_what_it_wrote(tmp_path):
    source = """
        import os, subprocess, sys
        sys.path.append("../lib")
        import shared
        assert os.listdir("../save") == [] and os.listdir("logs") == [] and open("model.txt").read() == "original"
        assert open("../../outside/a.txt").read() == "a" and subprocess.run(["./tool.sh"]).returncode == 0
        for name in ("model.txt", "../save/out.txt", "../data/download.txt"):
            open(name, "w").write("written")
        os.symlink(os.path.realpath("../../outside"), "link")
    """
    root = tmp_path / "repository"
    write_files(root, {"lib/shared.py": "", "run/model.txt": "original", "run/tool.sh": "#!/bin/sh\n", "../outside/a.txt": "a"})
    (root / "run" / "tool.sh").chmod(0o755)
    (root / "save").mkdir()
    spec = project(root / "run", source, {"scores": []}, data=["../data", "../../outside"])
    git(root, "lib", "run/model.txt")

    [job] = submitted(spec)

    work = Path(job["run_dir"], "work")
    kept = {name for _, _, names in os.walk(work) for name in names}
    assert kept == {"model.txt", "out.txt"} and next(work.rglob("out.txt")).read_text() == "written"
    assert (root / "run" / "model.txt").read_text() == "original" and not os.listdir(root / "save")
    assert (root / "data" / "download.txt").exists() and (tmp_path / "outside" / "a.txt").exists()


def test_an_old_log_in_the_project_is_not_read(tmp_path):
    source = "with open('scores.txt', 'a') as log:\n    log.write('accuracy 3\\naccuracy 6\\naccuracy 9')"
    write_files(tmp_path, {"scores.txt": "accuracy 30\n"})
    [job] = submitted(project(tmp_path, source, {"files": "scores.txt", "scores": "accuracy {top_1}"}))
    assert curve(job) == {1: 3, 2: 6, 3: 9} and (tmp_path / "scores.txt").read_text() == "accuracy 30\n"


@pytest.mark.parametrize(("keys", "threads"), [({}, None), ({"study": PAIR}, "1")])
def test_a_script_gets_the_users_environment_and_none_of_trainings(tmp_path, monkeypatch, keys, threads):
    names = ["OMP_NUM_THREADS", "PYTHONSAFEPATH", "ATEN_CPU_CAPABILITY", "MALLOC_TRIM_THRESHOLD_", "RANK", "A", "B"]
    for name in names:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}/lib:/elsewhere")
    write_files(tmp_path, {"lib/shared.py": ""})
    source = f"import json, os, sys\nprint(json.dumps([sys.stdin.read(), os.getcwd(), sys.path[1:3], *map(os.getenv, {names})]))"
    script = {"command": "A=$B python main.py", "scores": []}
    job = submitted(project(tmp_path, source, script, setup_commands=["export B='set up'"], **keys))[0]
    typed, folder, path, *values = json.loads(log_of(job))
    assert [typed, *values] == ["", threads, None, None, None, None, "set up", "set up"]
    assert path == [f"{folder}/lib", "/elsewhere"]


@pytest.mark.parametrize("keys", [{}, {"setup_commands": ["source ENV/bin/activate"]}])
def test_python_is_that_of_the_active_environment(tmp_path, monkeypatch, keys):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "env"], check=True)
    monkeypatch.setenv("PATH", f"{tmp_path}/env/bin:{os.environ['PATH']}")
    keys = {key: [line.replace("ENV", str(tmp_path / "env")) for line in lines] for key, lines in keys.items()}
    [job] = submitted(project(tmp_path / "code", f"import sys; print('prefix', sys.prefix)\n{TRAIN}", **keys))
    assert f"prefix {tmp_path / 'env'}\n" in log_of(job)
    assert json.loads(Path(job["run_dir"], "environment.json").read_text())["packages"]["torch"] is None


def test_a_script_may_use_a_python_that_is_too_old_for_kuiper(tmp_path):
    old = next(Path.home().glob(".pyenv/versions/3.[789].*/bin"), None)
    if old is None:
        pytest.skip("needs an old Python from pyenv")
    source = "import sys\nprint('minor', sys.version_info[1])"
    [job] = submitted(project(tmp_path, source, {"scores": ["minor {minor}"]}, setup_commands=[f"export PATH={old}:$PATH"]))
    assert curve(job, "minor") == {1: int(old.parent.name.split(".")[1])}


def test_status_follows_a_script_and_stop_ends_its_children_and_keeps_its_scores(tmp_path):
    source = WAITS + f"""
import subprocess
print("loading the data")
wait_for({str(tmp_path / "go")!r})
subprocess.Popen(["sleep", "1000"])
subprocess.Popen(["sleep", "1000"], start_new_session=True)
print("Round 0\\nTest accuracy: 0.25\\nRound 1\\nTest accuracy: 0.5\\nRound 2\\nTest accuracy: 0.7", end="")
wait_for("never")
"""
    output("submit", project(tmp_path, source))
    wait_for(lambda: "last output: loading the data" in output("status", "job"))
    (tmp_path / "go").touch()
    wait_for(lambda: "round 2: accuracy 50.00%" in output("status", "job"))
    shown = output("status", "job")
    assert "first matched: Test accuracy: 0.25" in shown and "last output" not in shown

    output("stop", "job")
    job = status()
    assert job["state"] == "STOPPED" and curve(job) == {1: 25, 2: 50}  # The cut line may have lost digits.
    assert not processes.marked(KUIPER_RUN=job["run_id"])


def test_a_failure_shows_the_end_of_the_output_and_only_retry_begins_in_a_fresh_folder(tmp_path):
    source = f"""
        import os
        assert not os.path.exists("left.txt")
        open("left.txt", "w")
        print("Round 0\\nTest accuracy: 0.25\\nreading the split")
        open({str(tmp_path / "later")!r})
    """
    shown = output("submit", project(tmp_path, source), "--follow", code=100)
    assert "reading the split" in shown and "exit code 1: ScriptFailed: FileNotFoundError" in shown
    assert "reading the split" in output("status", "job") and curve(status()) == {1: 25}
    (tmp_path / "later").touch()
    assert "`retry`" in output("resume", "job", "--follow", code=100) and curve(status()) == {1: 25}
    assert Path(status()["run_dir"], "work.1/project/left.txt").exists()
    assert "SUCCEEDED" in output("retry", "job", "--follow")
    for command in (["fork", "job"], ["run", "job", "--from-step", "0"], ["check", tmp_path / "conf.yml", "--build"]):
        assert "runs a script" in output(*command, code=2)


def test_stop_at_ends_a_script_that_would_go_on(tmp_path):
    source = "import itertools\nfor step in itertools.count():\n    print(f'Round {step}\\nTest accuracy: {step / 10}')"
    [job] = submitted(project(tmp_path, source, job_conf={"stop_at": {"top_1": 30}}))
    assert curve(job) == {1: 0, 2: 10, 3: 20, 4: 30} and job["early_end"]["step"] == 4
    assert "None" not in output("status", "job")


@pytest.mark.parametrize("keys", [{}, THREE], ids=["one", "three"])
def test_recover_begins_again_after_a_kill_and_gives_up_on_a_repeated_error(tmp_path, keys):
    source = WAITS + f"""
if os.getenv("RANK", "1") == "1" and not os.path.exists({str(tmp_path / "killed")!r}):
    open({str(tmp_path / "killed")!r}, "w")
    print("Round 0\\nTest accuracy: 0.99")
    os.kill(os.getpid(), 9)
if os.getenv("RANK") == "1":
    open({str(tmp_path / "again")!r}, "w")
elif os.getenv("RANK"):
    wait_for({str(tmp_path / "again")!r})
""" + TRAIN
    [job] = submitted(project(tmp_path, source, recover=True, **keys))
    assert curve(job) == by_hand(tmp_path)

    source = WAITS + f"if os.getenv('RANK', '1') == '1':\n    open({str(tmp_path / 'count')!r}, 'a').write('x')\n    1 / 0\nwait_for('never')"
    [job] = submitted(project(tmp_path, source, recover=True, **keys), code=100)
    assert "ZeroDivisionError" in job["reason"] and (tmp_path / "count").read_text() == "xx"


def test_processes_that_outlive_a_shell_script_are_reported(tmp_path):
    write_files(tmp_path, {"run.sh": "python main.py\nsleep 1000 &\n"})
    [job] = submitted(project(tmp_path, script={"command": "bash run.sh"}))
    assert "wait" in job["caveats"]["processes left"] and curve(job) == by_hand(tmp_path)


def test_run_prints_the_output(tmp_path):
    shown = output("run", project(tmp_path))
    assert shown.count("Test accuracy") == 3 and "SUCCEEDED" in shown


def test_two_jobs_that_download_the_same_file_get_the_data_line(tmp_path):
    source = "import os\nos.makedirs('cache/raw')\nopen('cache/raw/set.bin', 'wb').write(bytes(2 << 20))\n" + TRAIN
    assert "`data: [cache]`" in output("submit", project(tmp_path, source, SEEDED, study=PAIR), "--follow")


def test_another_value_of_a_variable_is_another_job(tmp_path, monkeypatch):
    spec = project(tmp_path, script={"command": "python main.py --lr $RATE"}, study={"grid": {"seed": [1]}})
    for rate, runs in (("0.1", 1), ("0.2", 2), ("0.1", 2)):
        monkeypatch.setenv("RATE", rate)
        [job] = submitted(spec)
        assert curve(job) == by_hand(tmp_path, "--lr", rate) and len(run_ids(tmp_path)) == runs


def test_a_table_says_that_a_script_ran_for_other_rounds_than_a_training_job(tmp_path):
    [script] = submitted(project(tmp_path, "for _ in range(5): print('acc 50')", {"scores": ["acc {top_1}"]}))
    own = {"dataset": "digits", "model": "mlp", "algorithm": "fedavg", "num_workers": 2}
    for rounds in (2, 5):
        write_files(tmp_path, {"own.yml": json.dumps({"job_name": "own", "mode": "simulate", "log_path": str(tmp_path / "logs"), "job_conf": own | {"rounds": rounds}})})
        [job] = submitted(tmp_path / "own.yml")
        output("report", script["run_dir"], job["run_dir"], "--format", "md", "-o", tmp_path / "table.md")
        table = (tmp_path / "table.md").read_text()
        assert ("Scripts ended after 5 rounds, and kuiper's own runs after 2." in table) == (rounds == 2) == ("Scripts ended" in table)


def test_a_new_entry_of_data_takes_effect(tmp_path):
    write_files(tmp_path, {"splits/a.txt": "70"})
    source = "import os\nprint('acc', open('../splits/a.txt').read() if os.path.exists('../splits') else 50)"
    for data, expected in (([], 50), (["../splits"], 70)):
        [job] = submitted(project(tmp_path / "code", source, {"scores": ["acc {top_1}"]}, study={"grid": {"seed": [1]}}, data=data))
        assert curve(job) == {1: expected}


def test_a_script_with_rank_and_master_runs_on_three_processes(tmp_path):
    [job] = submitted(project(tmp_path, RANKS, RANKS_SCRIPT, **THREE))
    assert curve(job, "total") == {1: 3} and "local 2 of 3 on machine 0" in log_of(job, "worker_2")


def test_an_unchanged_ddp_script_gives_the_losses_of_torchrun(tmp_path):
    spec = project(tmp_path, DDP, {"command": f"{sys.executable} main.py", "scores": ["step {step} loss {loss}"]}, ps_ip="localhost", worker_ips=["localhost"])
    torchrun = ["-m", "torch.distributed.run", "--standalone", "--local-addr=127.0.0.1", "--nproc-per-node=2", "--tee=1", "--local-ranks-filter=0"]
    printed = subprocess.run([sys.executable, *torchrun, "main.py"], cwd=tmp_path, capture_output=True, text=True).stdout
    [job] = submitted(spec)
    assert list(curve(job, "loss").values()) == list(map(float, re.findall(r"loss ([\d.]+)", printed))) != []


@pytest.mark.parametrize("rank", [0, 2])
def test_when_one_script_fails_all_are_stopped(tmp_path, rank):
    source = WAITS + f"assert os.environ['RANK'] != '{rank}', 'bad rank'\nwait_for('never')"
    [job] = submitted(project(tmp_path, source, **THREE), code=100)
    assert f"{'worker_2' if rank else 'ps'}: exit code 1: ScriptFailed: AssertionError: bad rank" in job["reason"]
    assert wait_over("job") == 100 and not processes.marked(KUIPER_RUN=job["run_id"])


LAST_WORDS = WAITS + """
import time
if os.environ["RANK"] == "0":
    open("pid", "w").write(str(os.getpid())), os.rename("pid", "first")
elif os.environ["RANK"] == "2":
    wait_for("first")
    while os.path.exists("/proc/" + open("first").read()):
        time.sleep(0.02)
    raise ValueError("rank 0 has gone")
"""


def test_a_rank_that_fails_after_rank_0_has_finished_fails_the_job(tmp_path):
    spec = project(tmp_path, LAST_WORDS + TRAIN, study={"grid": {"seed": [1]}}, **THREE)
    [job] = submitted(spec, code=100)
    assert job["state"] == "FAILED" and "worker_2: exit code 1" in job["reason"] and "rank 0 has gone" in job["reason"]
    assert wait_over("job") == 100 and "1 done" not in output("plan", spec)


def test_a_rank_may_fail_when_rank_0_is_ended_at_its_target(tmp_path):
    source = LAST_WORDS + "if os.environ['RANK'] == '0':\n    print('Round 0 accuracy 50\\nRound 1 accuracy 60', flush=True)\n    wait_for('never')"
    submitted(project(tmp_path, source, {"scores": ["Round {step+1} accuracy {top_1}"]}, {"stop_at": {"top_1": 50}}, **THREE))
    assert wait_over("job") == 0 and curve(job := status()) == {1: 50} and not (job["reason"] or job["degraded"] or job["caveats"])


def test_workers_that_never_end_follow_rank_0(tmp_path):
    [job] = submitted(project(tmp_path, WAITS + "if os.environ['RANK'] != '0':\n    wait_for('never')\n" + TRAIN, **THREE))
    assert len(curve(job)) == 3
    assert wait_over("job") == 0 and not status()["reason"]
    assert "worker_1" in status()["caveats"]["processes left"]
    [again] = submitted(project(tmp_path, (tmp_path / "main.py").read_text(), {"scores": ["train loss {loss}"]}, **THREE))
    assert again["run_id"] == job["run_id"] and "worker_1" in again["caveats"]["processes left"]


def test_a_rank_may_go_on_saving_after_rank_0_has_ended(tmp_path, monkeypatch):
    monkeypatch.delenv(timeouts.SCALE)
    source = "import os, time\nif os.environ['RANK'] == '1':\n    time.sleep(12)\n    open('client.txt', 'w')\n" + TRAIN
    [job] = submitted(project(tmp_path, source, ps_ip="localhost", worker_ips=["localhost"]))
    assert Path(job["run_dir"], "work/project/client.txt").exists() and not job["caveats"]


def test_a_killed_process_of_a_group_takes_the_others_with_it(tmp_path):
    output("submit", project(tmp_path, WAITS + "print('up')\nwait_for('never')", **THREE))
    wait_for(lambda: output("logs", "job").count("up") == 3)
    os.kill(status()["processes"][1]["pid"], signal.SIGKILL)
    assert wait_over("job") == 100 and "worker_1: signal 9" in status()["reason"]
    assert not processes.marked(KUIPER_RUN=status()["run_id"])


@pytest.mark.parametrize(("parallel", "running"), [({}, 1), ({"parallel": 2}, 2)])
def test_a_card_takes_one_script_unless_the_study_says_otherwise(tmp_path, monkeypatch, parallel, running):
    monkeypatch.setenv("PATH", Smi(tmp_path / ".node").path)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    source = WAITS + f"print('card', os.environ['CUDA_VISIBLE_DEVICES'])\nwait_for({str(tmp_path / '.go')!r})"
    output("submit", project(tmp_path, source, {"scores": []}, study=PAIR | parallel))
    wait_for(lambda: output("logs", "job").count("card 0") == running)
    states = [job["state"] for job in json.loads(manager("status", "job", "--json").stdout)]
    (tmp_path / ".go").touch()
    assert states.count("QUEUED") == 2 - running and wait_over("job") == 0


def test_the_ranks_of_one_machine_see_all_their_cards_in_order(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", Smi(tmp_path / ".node", count=3).path)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    hosts = {"ps_ip": {"host": "localhost", "gpus": [2]}, "worker_ips": [{"host": "localhost", "gpus": [0]}]}
    monkeypatch.setenv("KUIPER_TEST_DEVICE_ROOT", str(tmp_path / ".node"))
    write_files(tmp_path / ".node", {f"proc/driver/nvidia/gpus/{index}/information": "" for index in range(3)})
    [job] = submitted(project(tmp_path, script={"command": "echo $LOCAL_RANK $CUDA_VISIBLE_DEVICES", "scores": []}, **hosts))
    assert [log_of(job, name) for name in ("ps", "worker_1")] == ["0 2,0\n", "1 2,0\n"]


FINDS_ROOT = """
import pathlib, sys
root = next(each for each in pathlib.Path(__file__).resolve().parents if (each / sys.argv[1]).exists())
(root / "out.txt").write_text("")
print("acc", (root / "score.toml").read_text())
"""


@pytest.mark.parametrize("marker", [pytest.param(".git", marks=needs_git), ".project-root"])
def test_a_search_for_the_root_of_the_project_ends_in_the_copy(tmp_path, marker):
    spec = project(tmp_path, FINDS_ROOT, {"command": f"python main.py {marker}", "scores": ["acc {top_1}"]}, study={"grid": {"seed": [1]}})
    git(tmp_path, "main.py") if marker == ".git" else write_files(tmp_path, {marker: ""})
    for score in (50, 80):
        write_files(tmp_path, {"score.toml": str(score)})
        [job] = submitted(spec)
        assert curve(job) == {1: score} and not (tmp_path / "out.txt").exists()
    assert [path.name for path in Path(job["run_dir"], "work", "project").iterdir()] == ["out.txt"] and (tmp_path / marker).exists()


def test_a_pythonpath_through_a_link_leads_into_the_copy(tmp_path, monkeypatch):
    source = "import mine; print('acc', mine.SCORE)"
    spec = project(tmp_path / "real", source, {"scores": ["acc {top_1}"]}, study={"grid": {"seed": [1]}})
    (tmp_path / "link").symlink_to(spec.parent)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "link" / "src"))
    for score in (50, 80):
        write_files(spec.parent, {"src/mine.py": f"SCORE = {score}"})
        assert curve(*submitted(spec)) == {1: score}


def test_a_script_sees_all_of_its_data_and_the_order_in_which_files_were_written(tmp_path):
    source = """
        import glob, os  # Run prepare first.
        os.mkdir("data/download")
        print("files", sum(len(names) for _, _, names in os.walk("data")))
        print("newest", max(glob.glob("saved/*/model"), key=os.path.getmtime).split("/")[1])
        assert max(glob.glob("saved/*"), key=os.path.getmtime) == "saved/17"
    """
    spec = project(tmp_path, source, {"scores": ["files {files}", "newest {newest}"]}, {"primary_metric": "files"}, data=["data"])
    write_files(tmp_path, {"data/prepare.py": "", "data/a/x": "", "data/b/x": ""} | {f"saved/{number}/model": "" for number in range(30)})
    os.utime(tmp_path / "saved" / "17" / "model", (2e9, 2e9))
    [job] = submitted(spec)
    assert (curve(job, "files"), curve(job, "newest")) == ({1: 3}, {1: 17}) and (tmp_path / "data" / "download").is_dir()


@pytest.mark.parametrize(("command", "source"), [
    ("python main.py", "import sys; sys.path.insert(0, 'TOP'); from lib.model import SCORE"),
    ("python TOP/main.py", "from lib.model import SCORE"),
    ("python main.py", "exec(open('TOP/lib/model.py').read())"),
    ("python main.py --settings=TOP/lib/model.py", "import sys; exec(open(sys.argv[1][11:]).read())"),
])
def test_a_run_depends_on_what_it_names_by_a_full_path_and_has_not_written(tmp_path, command, source):
    source += "\nprint('acc', SCORE); open('TOP/out.txt', 'a').write('done')"
    script = {"command": command.replace("TOP", str(tmp_path)), "scores": ["acc {top_1}"]}
    spec = project(tmp_path, source.replace("TOP", str(tmp_path)), script, study={"grid": {"seed": [1, 2]}})
    write_files(tmp_path, {"lib/model.py": "SCORE = 50"})
    first = [job["run_id"] for job in submitted(spec)]
    assert [job["run_id"] for job in submitted(spec)] == first
    write_files(tmp_path, {"lib/model.py": "SCORE = 80.0"})
    assert [curve(job) for job in submitted(spec)] == [{1: 80}] * 2


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_a_script_finds_the_changes_that_git_shows_by_hand(tmp_path):
    write_files(tmp_path, {
        "run.sh": "echo changes $(git status --porcelain | wc -l)", ".gitignore": "data/\nlogs/\n", "data/x": "1", "b[i]g/tracked": "2", "gone": "",
    })
    spec = project(tmp_path, script={"command": "bash run.sh", "scores": ["changes {changes}"]}, data=["data", "b[i]g"])
    subprocess.run("git init -q && git add -A && git -c user.name=a -c user.email=a@example.org commit -qm first", shell=True, cwd=tmp_path, check=True)
    assert curve(submitted(spec)[0], "changes") == {1: 0}
    (tmp_path / "gone").unlink()
    write_files(tmp_path, {"main.py": "edited"})
    assert curve(submitted(spec)[0], "changes") == {1: 2}


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_the_git_commands_of_a_script_see_the_commit_and_leave_the_repository_alone(tmp_path):
    commit = "git -c user.name=a -c user.email=a@example.org commit -qam"
    write_files(tmp_path, {"run.sh": f"""
        set -e
        cd "$(git rev-parse --show-toplevel)"
        echo "commits $(git rev-list --count HEAD)"
        echo >> main.py && git checkout -qb other && git commit -qam second
        test "$(git remote get-url origin)" = {tmp_path}/remote.git && git push -q origin other
    """})
    spec = project(tmp_path, script={"command": "bash run.sh", "scores": ["commits {commits}"]})
    subprocess.run(f"git init -q && git add run.sh main.py && {commit} first", shell=True, cwd=tmp_path, check=True)
    remote = f"git init -q --bare --template= remote.git && git remote add origin {tmp_path}/remote.git"
    subprocess.run(f"{remote} && git config user.name a && git config user.email a@example.org", shell=True, cwd=tmp_path, check=True)
    before = {path: path.read_bytes() for path in [*(tmp_path / ".git").rglob("*"), tmp_path / "main.py"] if path.is_file()}
    [job] = submitted(spec)
    assert curve(job, "commits") == {1: 1} and os.listdir(Path(job["run_dir"], "work", "project")) == ["main.py"]
    assert before == {path: path.read_bytes() for path in [*(tmp_path / ".git").rglob("*"), tmp_path / "main.py"] if path.is_file()}


@pytest.mark.quick
@needs_git
def test_the_repository_of_a_script_has_no_credentials(tmp_path):
    spec = project(tmp_path, script={"command": "git remote get-url origin", "scores": []})
    git(tmp_path, "main.py")
    commands = "git -c user.name=a -c user.email=a@example.org commit -qm first && git remote add origin https://me:made-up@example.org/a"
    subprocess.run(commands, shell=True, cwd=tmp_path, check=True)
    assert log_of(*submitted(spec)) == "https://example.org/a\n"
