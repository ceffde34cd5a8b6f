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
import multiprocessing, os, subprocess, sys, threading
def train(seed):
    for step in range(1, 11):
        if step == 3 and seed == 80:
            CRASH
        if step == 5 and seed == 20:  # It stops early on purpose.
            sys.exit()
        print(f"Round {step} acc {seed + step}")
if __name__ == "__main__":
    subprocess.run([sys.executable, "-c", "import absent"])  # Rounds follow this crash.
    if METHOD == "shell":
        sys.exit(train(int(sys.argv[2])))
    kind = threading.Thread if METHOD == "thread" else multiprocessing.get_context(METHOD).Process
    child = kind(target=train, args=(int(sys.argv[2]),))
    child.start()
    child.join()
"""


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("method", "crash", "helper"), [
    ("fork", "raise MemoryError", ""),
    ("spawn", "raise MemoryError", ""),
    ("shell", "raise MemoryError", ""),
    ("fork", "os.kill(os.getpid(), 9)", ""),
    ("fork", "raise MemoryError", "python -c 'import absent'; true"),
    ("thread", "raise MemoryError", ""),
], ids=["fork", "spawn", "shell", "killed", "late helper", "thread"])
def test_only_a_seed_that_a_crash_has_cut_short_is_left_out(tmp_path, method, crash, helper):
    write_files(tmp_path, {"run.sh": f'python main.py "$@" 2>&1 | cat\n{helper}'})
    source = CRASHES.replace("METHOD", repr(method)).replace("CRASH", crash)
    jobs = submitted(project(tmp_path, source, SCRIPT | {"command": "bash run.sh"}, study={"grid": {"seed": [20, 40, 80]}}))
    assert not any(job["caveats"] for job in jobs)
    assert "\x1b" not in output("logs", jobs[-1]["run_id"])
    shown = output("report", "job", "--table")
    assert "37.00" in shown and "1 of 3 failed" in shown and "round 2 of 10" in shown  # The mean of 24 and 50.


CONTINUES = """
import glob, os
os.makedirs("ck", exist_ok=True)
done = max([int(open(path).read()) for path in glob.glob("ck/*") + glob.glob("*.pt")], default=0)
for step in range(done + 1, 4):
    print(f"Round {step} acc {10 * (step - done)}")
    open(f"NAME", "w").write(str(step))
"""


@pytest.mark.parametrize(("name", "ignored"), [("last.pt", "last.pt"), ("ck/epoch_{step}.json", "ck")])
def test_a_checkpoint_of_a_run_by_hand_fails_the_job_until_it_is_ignored(tmp_path, name, ignored):
    write_files(tmp_path, {name.format(step=step): str(step) for step in (1, 2)})
    source, study = CONTINUES.replace("NAME", name), {"grid": {"seed": [1]}}
    [job] = submitted(project(tmp_path, source, SCRIPT, study=study), code=100)
    assert "ignore: [" + ignored in job["reason"]
    [job] = submitted(project(tmp_path, source, SCRIPT, study=study, ignore=[ignored]))
    assert curve(job) == {1: 10, 2: 20, 3: 30}


def test_a_checkpoint_that_is_read_without_open_is_noticed(tmp_path, monkeypatch):
    source = """
        import glob, os, time
        done = int(os.read(os.open("model.safetensors", os.O_RDONLY), 9))
        while not any("model.safetensors" in open(log).read() for log in glob.glob(os.environ["LOG"])):
            time.sleep(0.02)
        os.system(f"echo {done + 10} > model.safetensors")
        print("Round 1 acc", done + 10)
    """
    monkeypatch.setenv("LOG", str(tmp_path / "logs/.file-versions-*"))
    write_files(tmp_path, {"model.safetensors": "30"})
    [job] = submitted(project(tmp_path, source, SCRIPT, study={"grid": {"seed": [1]}}), code=100)
    assert "ignore: [model.safetensors]" in job["reason"]


@pytest.mark.parametrize(("name", "is_replaced"), [("pretrained.pt", True), ("results.json", False)])
def test_open_is_replaced_only_where_needed_and_behaves_like_the_built_in(tmp_path, name, is_replaced):
    source = """
        import inspect, io, os, pickle
        class Reader:
            opener = open
        assert Reader().opener("main.py").read()
        assert pickle.loads(pickle.dumps([open, os.waitpid])) == [io.open, os.waitpid]
        print("Round 1 acc", 10 if inspect.isbuiltin(open) else 20)
    """
    write_files(tmp_path, {name: "7"})
    [job] = submitted(project(tmp_path, source, SCRIPT))
    assert curve(job) == {1: 20 if is_replaced else 10}


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_other_uses_of_old_files_are_harmless(tmp_path):
    source = """
        for name in UPDATED:
            old = int(open(name).read())
            open(name, "w").write(str(old + 1))
        open("resnet18.pt").read(), open("same.pt").read(), open("ckpt/notes.txt").read()
        open("same.pt", "w").write("7"), open("ckpt/notes.txt", "a").write("more")
        for _ in range(2):
            open("best.pt", "w").write("50")
            best = open("best.pt").read()
        print("Round 1 acc", best)
    """
    updated = ["results.json", "runs.txt", "cache/features.pt", "ckpt/results.json", "tracked.pt"]
    source = source.replace("UPDATED", repr(updated))
    write_files(tmp_path, dict.fromkeys([*updated, "resnet18.pt", "resnet50.pt", "same.pt", "ckpt/notes.txt", "best.pt"], "7"))
    git(tmp_path, "tracked.pt")
    [job] = submitted(project(tmp_path, source, SCRIPT))
    assert curve(job) == {1: 50} and not job["caveats"]
