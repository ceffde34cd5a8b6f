"""Script jobs on SSH hosts and under Slurm."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.jobs import few, nothing_left, status, there
from tests.cluster.lab import SSHD
from tests.support import continuing_script
from tests.support.continuing_script import make_gates  # noqa: F401 - the fixture `gates`
from tests.support.faults import wait_for
from tests.support.jobs import manager
from tests.support.projects import files_in
from tests.support.scripts import (
    DDP,
    RANKS,
    RANKS_SCRIPT,
    TRAIN,
    WAITS,
    curve,
    git,
    output,
    project,
    submitted,
    write_files,
)

pytestmark = pytest.mark.skipif(SSHD is None, reason="needs sshd")
STUDY = {"grid": {"seed": [1, 2, 3]}}
SEEDED = {"flags": {"seed": "${seed}"}}


def hosts_of(lab, python=None, count=3):
    keys = few(lab, count).spec("job")
    for entry in keys["ps_ip"] + keys["worker_ips"] if python else ():
        entry["python"] = str(python)
    return keys


@pytest.fixture
def bare_python(tmp_path):
    """An interpreter without any package."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "bare"], check=True)
    return tmp_path / "bare" / "bin" / "python"


@pytest.mark.in_ci
def test_a_study_runs_on_hosts_without_torch_and_is_read_again_there(lab, tmp_path, bare_python):
    folder, hosts = tmp_path / "project", hosts_of(lab, bare_python)
    source = "import importlib.util, os\nassert not importlib.util.find_spec('torch') and not os.path.exists('token' + '.txt')\n"
    source += "assert open('data/samples.txt').read() == '1'\nopen('model.txt', 'w').write('trained')\n" + TRAIN
    write_files(folder, {"token.txt": "secret", "data/samples.txt": "1"})
    keys = {**hosts, "ps_ip": [], "data": ["data"], "study": STUDY | {"on_workers": True}}
    spec = project(folder, source, SEEDED, **keys)
    assert "token.txt" in output("check", spec)
    assert "wrong" not in output("doctor", spec)

    jobs = submitted(spec)
    here = submitted(project(tmp_path / "here", TRAIN, SEEDED, study=STUDY, job_name="here"))
    assert list(map(curve, jobs)) == list(map(curve, here))
    assert not [path for host in lab.hosts for path in Path(host.home).rglob("token.txt")]

    again = submitted(project(folder, source, SEEDED | {"scores": ["train loss {loss}"]}, **keys))
    output("collect", again[0]["run_id"])
    assert [job["run_id"] for job in again] == [job["run_id"] for job in jobs]
    assert curve(again[0], "loss") == {1: 1.0, 2: 0.5, 3: 0.333}
    assert Path(jobs[0]["run_dir"], "work", "project", "model.txt").read_text() == "trained"


def test_a_script_on_another_host_gets_the_split(lab, tmp_path):
    source = "import json, sys\nprint('acc', len(set(sum(json.load(open(sys.argv[2]))['train'], []))) / 100)"
    script = {"command": "python main.py", "flags": {"split": "${split}"}, "scores": ["acc {top_1}"]}
    spec = hosts_of(lab) | {"ps_ip": [], "job_name": "job", "log_path": str(tmp_path / "project/logs")}
    spec |= {"study": {"on_workers": True, "methods": {"Theirs": {"script": script}}, "grid": {"seed": [1, 2]}}}
    spec |= {"job_conf": {"num_workers": 3, "dataset": {"synthetic": {"samples": 600}}}}
    write_files(tmp_path / "project", {"main.py": source, "conf.yml": json.dumps(spec)})
    assert [curve(job) for job in submitted(tmp_path / "project/conf.yml")] == [{1: 6.0}] * 2
    assert len([path for host in lab.hosts for path in Path(host.home).rglob("split.json")]) == 2


def test_collect_fetches_all_that_a_script_wrote(lab, tmp_path):
    source = """
        import os, random
        os.mkdir('a b')
        for seed, (name, size) in enumerate({'best.pt': 45 << 20, 'a b/-empty': 0, 'a b/key': 7, 'last.pt': 45 << 20}.items()):
            open(name, 'wb').write(random.Random(seed).randbytes(size))
        os.chmod('a b/key', 0o600)
    """
    spec = project(tmp_path, source, {"scores": []}, **hosts_of(lab) | {"worker_ips": []})
    shown = " ".join(output("submit", spec, "--follow").split())
    job = status("job")
    assert "4 files (94.4 MB)" in shown and f"collect {job['run_id']}" in shown
    output("collect", "job")
    here, on_host = Path(job["run_dir"], "work"), there(lab.hosts[0], job, "work")
    assert len(files_in(here)) == 4 and files_in(here) == files_in(on_host)
    assert (here / "project/a b/key").stat().st_mode & 0o777 == 0o600
    assert json.loads(output("collect", "job", "--json"))[0]["files"] == []


def test_collect_replaces_a_copy_of_the_same_size_from_an_earlier_attempt(lab, tmp_path):
    weights = tmp_path / ".weights"
    source = f"import sys\ntext = open({str(weights)!r}).read()\nopen('model.txt', 'w').write(text)\nsys.exit(text != 'round 9')"
    weights.write_text("round 1")
    [job] = submitted(project(tmp_path / "project", source, {"scores": []}, **hosts_of(lab) | {"worker_ips": []}), code=100)
    model = Path(job["run_dir"], "work/project/model.txt")
    output("collect", "job")
    assert model.read_text() == "round 1"
    weights.write_text("round 9")
    output("resume", "job", "--follow")
    output("collect", "job")
    assert model.read_text() == "round 9"


def test_a_missing_program_is_found_before_anything_starts(lab, tmp_path):
    shown = output("submit", project(tmp_path, script={"command": "no-such-program"}, **hosts_of(lab)), code=4)
    assert "no-such-program" in shown and not list((tmp_path / "logs").glob("job/*"))


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_a_script_runs_again_once_its_host_gets_a_file_that_it_lacked(lab, tmp_path):
    source = "import glob; print('files', len(glob.glob('splits/*')))"
    spec = project(tmp_path / "project", source, {"scores": ["files {files}"]}, **hosts_of(lab, count=2), study={"grid": {"seed": [1]}, "on_workers": True})
    write_files(spec.parent, {"splits/a.txt": ""})
    git(spec.parent, "main.py")
    [first] = submitted(spec)
    assert submitted(spec)[0]["run_id"] == first["run_id"]
    git(spec.parent, "splits")
    assert [curve(job, "files") for job in (first, *submitted(spec))] == [{1: 0}, {1: 1}]


def test_untracked_files_of_a_local_run_never_move_to_a_host(lab, tmp_path):
    write_files(tmp_path, {"token.txt": "secret"})
    spec = project(tmp_path, "raise SystemExit(1)", auth=hosts_of(lab)["auth"])
    git(tmp_path, "main.py")
    [job] = submitted(spec, code=100)
    assert "private" in output("resume", job["run_id"], "-o", f"worker_ips={json.dumps(hosts_of(lab)['worker_ips'])}", code=3)


@pytest.mark.in_ci
def test_a_script_with_rank_and_master_runs_on_three_hosts(lab, tmp_path, bare_python):
    [job] = submitted(project(tmp_path / "project", RANKS, RANKS_SCRIPT, **hosts_of(lab, bare_python)))
    assert curve(job, "total") == {1: 3} and all(f"local 0 of 1 on machine {each}" in output("logs", job["run_id"]) for each in range(3))


def test_a_ddp_script_on_two_hosts_equals_one_on_this_machine(lab, tmp_path):
    script = {"command": f"GLOO_SOCKET_IFNAME=lo {sys.executable} main.py", "scores": ["step {step} loss {loss}"]}
    [away] = submitted(project(tmp_path / "there", DDP, script, **hosts_of(lab, count=2)))
    [here] = submitted(project(tmp_path / "here", DDP, script, job_name="here", ps_ip="localhost", worker_ips=["localhost"]))
    assert curve(away, "loss") == curve(here, "loss") and len(curve(here, "loss")) == 3


def test_stop_ends_the_scripts_on_all_hosts_and_resume_begins_again(lab, tmp_path):
    source = WAITS + f"print('Round 0\\nTest accuracy: 0.5')\nwait_for({str(tmp_path / '.go')!r})\nprint('Round 1\\nTest accuracy: 0.6')"
    output("submit", project(tmp_path, source, **hosts_of(lab)))
    wait_for(lambda: status("job")["evaluation"])
    output("stop", "job")
    job = status("job")
    nothing_left(job)
    assert {each["state"] for each in job["processes"]} == {"STOPPED"} and curve(job) == {1: 50}
    (tmp_path / ".go").touch()
    output("resume", "job", "--follow")
    assert curve(job) == {1: 50, 2: 60}


@pytest.mark.parametrize("kind", ["resumes", "weights"])
def test_the_scripts_on_two_hosts_continue_or_begin_again_together(lab, tmp_path, gates, kind):
    script = continuing_script.SCRIPT | {"flags": {"kind": kind, "gates": str(gates.folder)}}
    gates.close(7)
    output("submit", project(tmp_path, continuing_script.SOURCE, script, **hosts_of(lab, count=2)))
    gates.await_arrival(7, ranks=2)
    output("stop", "job")
    gates.open(7)
    output("resume", "job", "--follow")
    job = status("job")
    assert curve(job) == continuing_script.ROUNDS and not job["caveats"]
    assert [there(lab.hosts[rank], job, f"work/project/saved/1-{rank}").read_text() for rank in (0, 1)] == ["12", "12"]
    assert (output("logs", "job").count("Round 3 ") == 2) == (kind == "resumes")


@pytest.mark.slurm
@pytest.mark.parametrize(("kind", "recover", "allocations"), [("resumes", True, 3), ("plain", True, 2), ("resumes", None, 1)])
def test_a_script_is_requeued_at_the_time_limit_while_it_gets_further(slurm, tmp_path, gates, kind, recover, allocations):
    script = continuing_script.SCRIPT | {"flags": {"kind": kind, "gates": str(gates.folder)}}
    gates.close(5, 9)
    output("submit", project(tmp_path, continuing_script.SOURCE, script, launcher={"slurm": {}}, **{"recover": True} if recover else {}))
    number = slurm.run("squeue", "-h", "-o", "%i").strip()
    for count, step in enumerate([5, 9 if kind == "resumes" else 5][:allocations], 1):
        gates.await_arrival(step)
        slurm.run("scancel", "--signal=USR1", "--batch", number)  # as Slurm does before the limit
        if count < allocations:
            wait_for(lambda: slurm.run("squeue", "-h", "-o", "%T").strip() == "PENDING")
            gates.open(step)
            gates.close(*[step] * (kind == "plain"))
            slurm.run("scontrol", "update", f"JobId={number}", "StartTime=now+2")  # a node refuses a start in the same second
    if kind == "plain":  # It is not requeued. The watcher goes on with its limited attempts.
        wait_for(lambda: number not in slurm.run("squeue", "-h", "-o", "%i").split())
        assert Path(status("job")["run_dir"], "slurm.log").read_text().count("is queued again") == 1
        output("stop", "job")
        return
    output("wait", "job", code=0 if recover else 100)
    assert curve(status("job")) == {step: value for step, value in continuing_script.ROUNDS.items() if recover or step < 5}
    assert ("recover: true" in status("job")["reason"]) == (not recover)


def test_a_worker_whose_setup_fails_ends_the_job(lab, tmp_path):
    setup = ['test "$KUIPER_PROCESS" != worker_2 || test -e "$HOME/.tried" || { touch "$HOME/.tried"; false; }']
    for host in lab.hosts:
        Path(host.home, ".tried").unlink(missing_ok=True)
    done = manager("submit", str(project(tmp_path, setup_commands=setup, **hosts_of(lab), job_conf={"join_timeout": "1h"})), "--follow")
    assert done.returncode == 100 and "worker_2" in done.stdout + done.stderr


@pytest.mark.slurm
@pytest.mark.parametrize(("options", "study"), [({}, STUDY), ({"pack": 1}, STUDY | {"on_workers": True})], ids=["each", "packed"])
def test_a_study_runs_under_slurm_with_one_process_per_job(slurm, tmp_path, options, study):
    source = "import os\nassert 'SLURM_JOB_ID' in os.environ and 'RANK' not in os.environ\n" + TRAIN
    jobs = submitted(project(tmp_path / "there", source, SEEDED, launcher={"slurm": options}, study=study))
    here = submitted(project(tmp_path / "here", TRAIN, SEEDED, study=STUDY, job_name="here"))
    assert list(map(curve, jobs)) == list(map(curve, here))


@pytest.mark.slurm
@pytest.mark.parametrize("gpus", [0, 1])
def test_a_script_with_several_processes_runs_under_slurm(slurm, tmp_path, gpus):
    source = "import os\nprint('cards', repr(os.getenv('CUDA_VISIBLE_DEVICES') or os.getenv('SLURM_STEP_GPUS')))\n" + RANKS
    [job] = submitted(project(tmp_path, source, RANKS_SCRIPT, launcher={"slurm": {"workers": 2} | ({"gpus": 1} if gpus else {})}))
    assert curve(job, "total") == {1: 3}
    assert output("logs", job["run_id"]).count("cards '") == 3 * gpus


@pytest.mark.slurm
def test_a_requeued_script_begins_again(slurm, tmp_path):
    source = WAITS + f"assert not os.path.exists('left')\nopen('left', 'w')\nprint('up')\nwait_for({str(tmp_path / '.go')!r})\n" + TRAIN
    output("submit", project(tmp_path, source, launcher={"slurm": {}}, recover=True))
    wait_for(lambda: "| up" in output("logs", "job"))
    slurm.run("scontrol", "requeue", job_id := slurm.run("squeue", "-h", "-o", "%i").strip())
    wait_for(lambda: slurm.run("squeue", "-h", "-o", "%T").strip() == "PENDING")
    (tmp_path / ".go").touch()
    slurm.run("scontrol", "update", f"jobid={job_id}", "starttime=now")
    output("wait", "job")
    assert len(curve(status("job"))) == 3 and output("logs", "job").count("| up") == 2


def test_a_new_file_that_a_script_looks_for_reruns_it_on_its_host(lab, tmp_path, monkeypatch):
    source = "import os; print('files', int(os.path.exists('local.txt')) + int(os.environ.get('MU', 0)))"
    spec = project(tmp_path / "project", source, {"scores": ["files {files}"]}, **hosts_of(lab, count=2), study={"grid": {"seed": [1]}, "on_workers": True})
    git(spec.parent, "main.py")
    [first] = submitted(spec)
    write_files(spec.parent, {"notes.md": "", "plot.py": ""})
    git(spec.parent, "notes.md", "plot.py")
    monkeypatch.setenv("MU", "4")  # Another host does not get it.
    assert submitted(spec)[0]["run_id"] == first["run_id"]
    write_files(spec.parent, {"local.txt": ""})
    git(spec.parent, "local.txt")
    assert [curve(job, "files") for job in (first, *submitted(spec))] == [{1: 0}, {1: 1}]


@pytest.mark.slurm
def test_seeds_are_added_to_queued_jobs_only_while_their_code_is_current(slurm, tmp_path):
    def spec(source, count):
        study = {"grid": {"seed": list(range(count))}}
        return project(tmp_path, source, SEEDED, launcher={"slurm": {"extra": ["--hold"]}}, study=study)

    output("submit", spec(TRAIN, 1))
    write_files(tmp_path, {"notes.md": "", "plot.py": ""})
    output("submit", spec(TRAIN, 2))
    assert "main.py" in output("submit", spec(TRAIN + "x = 1", 3), code=5)
    assert len(json.loads(output("status", "job", "--json"))) == 2
    output("stop", "job")
