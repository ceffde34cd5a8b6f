"""Scripts that exit with 0 although their numbers are wrong: they used another run's files, or a child has crashed."""

import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

import kuiper
from kuiper.work import folder as work_folder
from tests.support.scripts import WAITS, curve, git, log_of, output, project, submitted, write_files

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
@pytest.mark.parametrize(("method", "crash", "ending"), [
    ("fork", "raise MemoryError", "2>&1 | cat"),
    ("spawn", "raise MemoryError", "2>&1 | cat"),
    ("shell", "raise MemoryError", "2>&1 | cat"),
    ("shell", "raise MemoryError", "> out.log 2> /dev/null; true"),
    ("fork", "os.kill(os.getpid(), 9)", ""),
    ("thread", "raise MemoryError", ""),
    ("shell", "sys.exit('MemoryError')", "2>&1 | cat"),
], ids=["fork", "spawn", "shell", "redirected", "killed", "thread", "exit"])
def test_only_a_seed_that_a_crash_has_cut_short_fails(tmp_path, method, crash, ending):
    write_files(tmp_path, {"run.sh": f'python main.py "$@" {ending}'})
    source = CRASHES.replace("METHOD", repr(method)).replace("CRASH", crash)
    if "/dev/null" in ending:  # Without its mark, a crash may count for a score that follows it at once.
        source = source.replace("subprocess.run", "str")
    script = SCRIPT | {"command": "bash run.sh", "files": ["out.log"]}
    jobs = submitted(project(tmp_path, source, script, study={"grid": {"seed": [20, 40, 80]}}), code=100)
    assert [job["state"] for job in jobs] == ["SUCCEEDED", "SUCCEEDED", "FAILED"] and not any(job["caveats"] for job in jobs)
    assert ("signal 9" if "kill" in crash else "MemoryError") in jobs[-1]["reason"]
    assert "\x1b" not in output("logs", jobs[-1]["run_id"])
    shown = output("report", "job", "--table")
    assert "37.00" in shown and "1 of 3 failed" in shown  # The mean of 24 and 50.


ENDS = """
import atexit, logging, multiprocessing, subprocess, sys, threading, time, traceback, weakref
def fail(*_):
    raise MemoryError
def caught(report):
    try:
        fail()
    except Exception:
        report()
def ended(child):
    child.start(), child.join()
    return child
Process, broken = multiprocessing.get_context("fork").Process, [sys.executable, "-c", "raise MemoryError"]
print("Round 1 acc 10")
"""


@pytest.mark.parametrize("ending", [
    "caught(traceback.print_exc)",
    "caught(lambda: print(traceback.format_exc()))",
    "caught(lambda: logging.exception('failed'))",
    "subprocess.run(broken, capture_output=True)",
    "threading.Thread(target=lambda: threading.main_thread().join() or fail()).start()",
])
def test_an_exception_after_the_last_score_fails_the_job(tmp_path, ending):
    [job] = submitted(project(tmp_path, ENDS + ending, SCRIPT), code=100)
    assert "MemoryError" in job["reason"] and "script.rounds: 1" in job["reason"] and curve(job) == {1: 10}


@pytest.mark.parametrize("ending", [
    "print('Traceback (most recent call last):\\nMemoryError')",
    "caught(traceback.print_exc), print('Round 1 acc 10\\nRound 2 acc 20')",
    "atexit.register(fail), atexit.register(caught, traceback.print_exc), weakref.finalize(Process(), fail)",
    "atexit.register(ended, threading.Thread(target=fail, daemon=True))",
    "assert subprocess.run(broken).returncode == 1 and ended(Process(target=fail)).exitcode",
    "try:\n    subprocess.check_output(broken)\nexcept subprocess.CalledProcessError:\n    pass",
    "helper = Process(target=time.sleep, args=[1000]); helper.start(), helper.kill(), helper.join()",
    "with multiprocessing.get_context('fork').Pool(1) as pool:\n    pool.apply_async(fail).wait()",
], ids=["text", "scores follow", "exit handlers", "thread at exit", "status", "check", "killed helper", "pool"])
def test_other_exceptions_are_no_crashes(tmp_path, ending):
    [job] = submitted(project(tmp_path, ENDS + ending, SCRIPT))
    assert curve(job)[1] == 10 and not job["caveats"]


@pytest.mark.parametrize(("target", "ending", "code"), [
    ("signal.pause", "child.kill(), child.join()", 0),
    ("math.sqrt", "child.join(), child.exitcode == 0", 0),
    ("math.sqrt", "child.join()", 100),
    ("signal.raise_signal, args=[9]", "child.join()", 100),
], ids=["killed helper", "status", "exception", "killed"])
def test_the_children_of_a_fork_server_are_judged_like_others(tmp_path, target, ending, code):
    source = f"""
        import math, multiprocessing, signal
        if __name__ == "__main__":
            print("Round 1 acc 10")
            child = multiprocessing.get_context("forkserver").Process(target={target})
            child.start(), {ending}
    """
    assert curve(*submitted(project(tmp_path, source, SCRIPT), code=code)) == {1: 10}


@pytest.mark.parametrize("keys", [{}, {"study": {"grid": {"seed": [1]}}}, {"ps_ip": "localhost", "worker_ips": ["localhost"]}], ids=["job", "study", "two"])
def test_script_rounds_excuses_a_crash_after_that_round_and_reruns_nothing(tmp_path, keys):
    source = ENDS + "print('Round 2 acc 20'), caught(traceback.print_exc)"
    [first] = submitted(project(tmp_path, source, SCRIPT, **keys), code=100)
    [job] = submitted(project(tmp_path, source, SCRIPT | {"rounds": 2}, **keys))
    assert job["run_id"] == first["run_id"] and job["state"] == "SUCCEEDED" and "FAILED" not in output("status", job["run_id"])
    assert [run.values for run in kuiper.load("job")] == [(10, 20)] and "20.00" in output("report", "job", "--table")
    submitted(project(tmp_path, source, SCRIPT | {"rounds": 3}, **keys), code=100)


def test_the_next_submit_runs_a_crashed_seed_again(tmp_path):
    source = ENDS + f"if sys.argv[2] == '80' and not os.path.exists({str(tmp_path / '.enough')!r}):\n    ended(Process(target=fail))\nelse:\n    print('Round 2 acc', sys.argv[2])"
    spec = project(tmp_path, "import os" + source, SCRIPT, study=PAIR)
    first = submitted(spec, code=100)
    (tmp_path / ".enough").touch()
    submitted(spec)
    assert [run.values for run in kuiper.load("job")] == [(10, 20), (10, 80)]
    assert json.loads(output("status", "job", "--json"))[0]["run_id"] == first[0]["run_id"]


CONTINUES = """
import glob, os
os.makedirs("ck", exist_ok=True)
done = max([int(open(path).read()) for path in glob.glob("ck/*") + glob.glob("*.pt")], default=0)
for step in range(done + 1, 4):
    print(f"Round {step} acc {10 * (step - done)}")
    open(f"NAME", "w").write(str(step))
"""


@pytest.mark.parametrize(("name", "ignored"), [("last.pt", "last.pt"), ("ck/epoch_{step}", "ck")])
def test_a_checkpoint_of_a_run_by_hand_fails_the_job_until_it_is_ignored(tmp_path, name, ignored):
    write_files(tmp_path, {name.format(step=step): str(step) for step in (1, 2)})
    source, study = CONTINUES.replace("NAME", name), {"grid": {"seed": [1]}}
    [job] = submitted(project(tmp_path, source, SCRIPT, study=study), code=100)
    assert "ignore: [" + ignored in job["reason"]
    [job] = submitted(project(tmp_path, source, SCRIPT, study=study, ignore=[ignored]))
    assert curve(job) == {1: 10, 2: 20, 3: 30}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("reading", [
    "try:\n    open('out/7/score').read()\nexcept BaseException:\n    pass\nopen(MARK, 'w')",
    "open('out/7/score', 'a').write('0'), __import__('pathlib').Path('out/7/score').read_text(), open(MARK, 'w')",
    "os.read(os.open('out/7/score', os.O_RDONLY), 9), open('out/7/score', 'w'), open(MARK, 'w')",
    "os.system('cat out/7/score'), wait_for('never')",
], ids=["open", "append", "os.open", "other program"])
def test_a_leftover_stops_the_job_and_the_waiting_ones_until_data_lists_it(tmp_path, reading):
    if "os." in reading and not work_folder._records_access(tmp_path / ".probe", Path(__file__)):
        pytest.skip("needs access times")
    write_files(tmp_path, {"out/7/score": "7"})
    source = WAITS + f"print('Round 1 acc 10')\nif not os.path.islink('out'):\n    exec({reading.replace('MARK', repr(str(tmp_path / '.went on')))!r})"
    jobs = submitted(project(tmp_path, source, SCRIPT, study=PAIR | {"parallel": 1}), code=100)
    assert all(words in job["reason"] for job in jobs for words in ("out/7/score", "data: [out]", "ignore: [out]"))
    assert "Round" not in log_of(jobs[1]) and not (tmp_path / ".went on").exists()
    assert [curve(job) for job in submitted(project(tmp_path, source, SCRIPT, study=PAIR, data=["out"]))] == [{1: 10}] * 2


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_the_message_names_no_folder_that_holds_the_project_and_git_settles_it_too(tmp_path):
    write_files(tmp_path, {"src/helper.py": "", "src/train.csv": "30", "src/test.csv": "40"})
    spec = project(tmp_path, "print('Round 1 acc 10')\nprint('Round 2 acc', open('src/train.csv').read())", SCRIPT, study={"grid": {"seed": [1]}})
    assert "ignore: [src/test.csv, src/train.csv]" in submitted(spec, code=100)[0]["reason"]
    git(tmp_path, "src")
    assert curve(*submitted(spec)) == {1: 10, 2: 30}


def test_the_stand_ins_behave_like_the_built_ins(tmp_path):
    source = """
        import io, os, pickle, subprocess
        class Reader:
            opener = open
        assert Reader().opener(file="main.py", mode="rb").read()
        assert pickle.loads(pickle.dumps([open, os.waitpid, os.kill])) == [io.open, os.waitpid, os.kill]
        print("Round 1 acc", pickle.loads(pickle.dumps(subprocess.call("exit 20", shell=True))))
    """
    assert curve(*submitted(project(tmp_path, source, SCRIPT))) == {1: 20}


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_a_script_may_read_its_inputs_and_what_it_has_written(tmp_path):
    inputs = ["tracked.pt", ".env", "a/b.yaml", "c.toml", "d.ini", "e.sh", "own.egg-info/PKG-INFO", "named.npy", "data/x", "made.txt"]
    source = f"""
        import os, subprocess
        total = sum(int(open(name).read()) for name in [*{inputs}, "conf/spelled.json"])
        subprocess.run("./tool", check=True), open("old.log", "a").write("more"), os.listdir("out"), os.remove("out/gone.pt")
        for _ in range(3):
            open("out/best.pt", "w").write("5")
            best = int(open("out/best.pt").read())
        os.system("echo 20 > out/other.pt")
        print("Round 1 acc", total + best + int(open("out/other.pt").read()))
    """
    write_files(tmp_path, dict.fromkeys([*inputs, "conf/spelled.json", "old.log", "out/best.pt", "out/other.pt", "out/gone.pt"], "1") | {"tool": "#!/bin/sh\n"})
    (tmp_path / "tool").chmod(0o755)
    git(tmp_path, "tracked.pt")
    script = SCRIPT | {"command": "python main.py --split named.npy"}
    [job] = submitted(project(tmp_path, source, script, data=["data"], setup_commands=["echo 3 > made.txt"]))
    assert curve(job) == {1: 38} and not job["caveats"]


@pytest.mark.parametrize(("reading", "size"), [("open(os.path.join(os.environ['HOME'], 'set'))", 2), ("os.fdopen(os.open('TOP/set', 0))", 2 << 20)], ids=["computed", "named"])
def test_a_run_depends_on_the_files_that_it_reads_outside_the_project(tmp_path, monkeypatch, reading, size):
    monkeypatch.setenv("HOME", str(tmp_path))
    source = f"import os\nprint('Round 1 acc', {reading.replace('TOP', str(tmp_path))}.read(2))"
    spec = project(tmp_path / "project", source, SCRIPT | {"command": f"{sys.executable} main.py"}, study={"grid": {"seed": [1]}})
    for score in (50, 70):
        write_files(tmp_path, {"set": str(score).ljust(size)})
        [job] = submitted(spec)
        assert curve(job) == {1: score} and submitted(spec)[0]["run_id"] == job["run_id"]


@pytest.mark.skipif(not os.access("/dev/shm", os.W_OK), reason="needs /dev/shm")
@pytest.mark.parametrize("reading", ["open(os.path.join('TOP', 'set'))", "os.fdopen(os.open('TOP/set', 0))"], ids=["computed", "named"])
def test_a_run_depends_on_a_dataset_in_shared_memory(tmp_path, reading):
    with tempfile.TemporaryDirectory(dir="/dev/shm") as top:
        source = f"import os\nopen('/dev/urandom', 'rb'), print('Round 1 acc', {reading.replace('TOP', top)}.read())"
        spec = project(tmp_path, source, SCRIPT, study={"grid": {"seed": [1]}})
        for score in (50, 70):
            Path(top, "set").write_text(str(score))
            [job] = submitted(spec)
            assert curve(job) == {1: score} and submitted(spec)[0]["run_id"] == job["run_id"]


def test_a_run_depends_on_the_entries_of_pythonpath(tmp_path, monkeypatch):
    spec = project(tmp_path / "project", "import lib; print('Round 1 acc', lib.SCORE)", SCRIPT, study={"grid": {"seed": [1]}})
    write_files(tmp_path, {f"{score}/lib.py": f"SCORE = {score}" for score in (50, 70)})
    for score in (50, 70):
        monkeypatch.setenv("PYTHONPATH", str(tmp_path / str(score)))
        assert curve(*submitted(spec)) == {1: score}
