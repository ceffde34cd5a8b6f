"""Scripts that exit with 0 although their numbers are wrong: they used another run's files, or a child has crashed."""

import shutil

import pytest

import kuiper
from tests.support.scripts import WAITS, curve, git, output, project, submitted, write_files

SCRIPT = {"scores": ["Round {step} acc {top_1}"], "flags": {"seed": "${seed}"}}
PAIR = {"grid": {"seed": [20, 80]}}
SHARES = WAITS + """
import sys
seed, meeting = sys.argv[2], os.environ["MEETING"]
def meet(name):
    open(meeting + name + seed, "w").close()
    wait_for(meeting + name + "20"), wait_for(meeting + name + "80")
meet("before")
with open(PATH, "w") as file:
    file.write(CONTENT)
meet("after")
print("Round 1 acc", open(PATH).read())
"""


def sharing(tmp_path, monkeypatch, path, content, parallel=2):
    monkeypatch.setenv("MEETING", str(tmp_path / "met"))
    source = SHARES.replace("PATH", path).replace("CONTENT", content)
    return project(tmp_path / "project", source, SCRIPT, study=PAIR | {"parallel": parallel}, data=["data"])


@pytest.mark.parametrize("old", [{}, {"project/data/split": "50"}], ids=["new", "old"])
def test_a_job_whose_shared_file_another_has_rewritten_fails_and_runs_again_alone(tmp_path, monkeypatch, old):
    write_files(tmp_path, old)
    jobs = submitted(sharing(tmp_path, monkeypatch, "'data/split'", "seed"), code=100)
    for job, seed in zip(jobs, (20, 80), strict=True):
        assert curve(job) == {1: seed} if job["state"] == "SUCCEEDED" else "data/split" in job["reason"]
    assert "study.parallel: 1" in output("status", "job")
    submitted(sharing(tmp_path, monkeypatch, "'data/split'", "seed", 1))
    assert {run.seed: run.values for run in kuiper.load("job")} == {20: (20,), 80: (80,)}


@pytest.mark.parametrize(("path", "content", "old", "expected"), [
    ("'data/download'", "'50'", [], [50, 50]),
    ("'data/split'", "'50'", ["split"], [50, 50]),
    ("'data/' + seed", "seed", ["20", "80"], [20, 80]),
], ids=["download", "identical", "own paths"])
def test_other_writes_to_shared_data_are_harmless(tmp_path, monkeypatch, path, content, old, expected):
    write_files(tmp_path, {f"project/data/{name}": "7" for name in old})
    jobs = submitted(sharing(tmp_path, monkeypatch, path, content))
    assert [curve(job)[1] for job in jobs] == expected and not any(job["caveats"] for job in jobs)


def test_a_rewrite_by_another_program_is_noticed(tmp_path, monkeypatch):
    source = WAITS + """
import glob, sys
seed, meeting = sys.argv[2], os.environ["MEETING"]
while seed == "80" and not any("data/split" in open(log).read() for log in glob.glob(os.environ["LOG"])):
    time.sleep(0.02)
os.system(f"echo {seed} > data/split")
open(meeting + seed, "w").close()
wait_for(meeting + "80")
print("Round 1 acc", open("data/split").read())
open(meeting + "read" + seed, "w").close()
wait_for(meeting + "read20"), wait_for(meeting + "read80")
"""
    monkeypatch.setenv("MEETING", str(tmp_path / "met"))
    monkeypatch.setenv("LOG", str(tmp_path / "project/logs/.file-versions-*"))
    jobs = submitted(project(tmp_path / "project", source, SCRIPT, study=PAIR | {"parallel": 2}, data=["data"]), code=100)
    assert jobs[0]["state"] == "FAILED" and "data/split" in jobs[0]["reason"]


CRASHES = """
import multiprocessing, subprocess, sys
def train(seed):
    for step in range(1, 11):
        if step == 3 and seed == 80:
            raise RuntimeError("out of memory")
        if step == 5:  # It stops early on purpose.
            sys.exit()
        print(f"Round {step} acc {seed + step}")
if __name__ == "__main__":
    subprocess.run([sys.executable, "-c", "import absent"])  # Rounds follow this crash.
    if METHOD == "shell":
        train(int(sys.argv[2]))
    child = multiprocessing.get_context(METHOD).Process(target=train, args=(int(sys.argv[2]),))
    child.start()
    child.join()
"""


@pytest.mark.parametrize("method", ["fork", "spawn", "shell"])
def test_a_seed_whose_child_has_crashed_fails(tmp_path, method):
    write_files(tmp_path, {"run.sh": 'python main.py "$@" 2>&1 | cat'})
    spec = project(tmp_path, CRASHES.replace("METHOD", repr(method)), SCRIPT | {"command": "bash run.sh"}, study=PAIR)
    whole, short = submitted(spec, code=100)
    assert whole["state"] == "SUCCEEDED" and curve(whole)[4] == 24 and not whole["caveats"]
    assert short["state"] == "FAILED" and "RuntimeError: out of memory" in short["reason"]


CONTINUES = """
import os
done = int(open("last.txt").read()) if os.path.exists("last.txt") else 0
for step in range(done + 1, 4):
    print(f"Round {step} acc {10 * (step - done)}")
    open("last.txt", "w").write(str(step))
"""


def test_a_checkpoint_of_a_run_by_hand_fails_the_job_until_it_is_ignored(tmp_path):
    write_files(tmp_path, {"last.txt": "2"})
    study = {"grid": {"seed": [1]}}
    shown = output("submit", project(tmp_path, CONTINUES, SCRIPT, study=study), "--follow", code=100)
    assert "ignore: [last.txt]" in shown
    [job] = submitted(project(tmp_path, CONTINUES, SCRIPT, study=study, ignore=["last.txt"]))
    assert curve(job) == {1: 10, 2: 20, 3: 30}


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_other_uses_of_old_files_are_harmless(tmp_path):
    source = """
        open("settings.txt").read(), open("old.log").read(), open("tracked.txt").read()
        open("old.log", "a").write("more"), open("tracked.txt", "w").write("new")
        for _ in range(2):
            open("best.txt", "w").write("50")
            best = open("best.txt").read()
        print("Round 1 acc", best)
    """
    write_files(tmp_path, dict.fromkeys(["settings.txt", "old.log", "tracked.txt", "best.txt"], "7"))
    git(tmp_path, "tracked.txt")
    [job] = submitted(project(tmp_path, source, SCRIPT))
    assert curve(job) == {1: 50} and not job["caveats"]
