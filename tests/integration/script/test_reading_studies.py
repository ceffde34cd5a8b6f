"""The work of reading a finished study, counted in reads and not in time."""

import json
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

import kuiper
from kuiper.analysis import groups
from kuiper.analysis.runs import load_runs
from kuiper.record.metrics import read_metrics
from kuiper.results.caveats import CaveatWarning
from tests.support.agents import until
from tests.support.run_dirs import write_run
from tests.support.scripts import output, project, submitted

COUNT_READS = """
import atexit, sys
from kuiper.cli import main

count, reads = sys.argv.pop(1), []
sys.addaudithook(lambda event, args: event in ("open", "os.scandir", "os.listdir") and reads.append(str(args[0])))
atexit.register(lambda: open(count, "w").write(str(sum("seed=" in path for path in reads))))
main()
"""
SPARSE = """
for step in range(1, 10):
    print("Round", step)
    if step in (2, 3, 8):
        print("train", 1 / step)
    if step in (1, 3, 4, 6, 7):
        print("acc", 10 * step)
"""


def study_of(folder: Path, size: int) -> Path:
    return project(folder, script={"flags": {"seed": "${seed}"}}, study={"grid": {"seed": list(range(size))}})


def are_settled(jobs: list[dict]) -> bool:
    """A job that has only just ended costs more reads once, until a command has stored its final state."""
    output("status", "job")
    return all(json.loads(Path(job["run_dir"], "job.json").read_text()).get("final") for job in jobs)


def test_each_further_job_costs_a_command_the_same_number_of_reads(tmp_path, monkeypatch):
    commands = [
        ("plan", "conf.yml"),
        ("status", "job"),
        ("list",),
        ("submit", "conf.yml"),
        ("report", "job", "--table"),
    ]
    reads = {command: [] for command in commands}
    for size in (2, 4, 6):
        folder, count = tmp_path / str(size), tmp_path / "count"
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / f"state{size}"))
        until(partial(are_settled, submitted(study_of(folder, size))))
        for command in commands:
            words = [sys.executable, "-c", COUNT_READS, str(count), *command]
            subprocess.run(words, cwd=folder, check=True, capture_output=True)
            reads[command].append(int(count.read_text()))
    for command, (small, medium, large) in reads.items():
        assert 0 < medium - small == large - medium, command


def test_runs_are_compared_only_with_their_own_seeds(tmp_path, monkeypatch):
    folders = [
        write_run(tmp_path / f"{steps}-{seed}", 50.0, steps=steps, seed=seed)
        for steps in range(20, 30)
        for seed in (1, 2)
    ]
    runs, pairs, compare = load_runs(folders), [], groups._Identity.is_other_seed
    monkeypatch.setattr(groups._Identity, "is_other_seed", lambda *pair: pairs.append(pair) or compare(*pair))
    assert [len(group) for group in groups.by_configuration(runs)] == [2] * 10
    assert len(pairs) == 10


def test_runs_share_one_record_of_their_code_and_each_keeps_it_alone(tmp_path):
    (tmp_path / "logs").mkdir()  # with snapshots of its own
    spec = study_of(tmp_path, 2)
    jobs = [*submitted(spec), *submitted(spec, "-o", "job_name=other", "-o", "script.flags.lr=0.2")]
    records = [Path(job["run_dir"], "code.json") for job in jobs]
    assert len(records) == 4 and len({path.stat().st_ino for path in records}) == 1
    output("clean", "other", "--older-than", "0s", "--yes")
    shutil.rmtree(tmp_path / "logs" / ".code")
    (tmp_path / "main.py").write_text("print('edited')")
    assert "spec/main.py" in json.loads(records[0].read_text())["files"]
    with pytest.warns(CaveatWarning, match="main.py"):
        kuiper.load(jobs[0]["run_dir"])


def test_a_script_is_loaded_whole_from_the_lines_that_its_pickle_lacks(tmp_path):
    [job] = submitted(project(tmp_path, SPARSE, {"scores": ["Round {step}", "acc {top_1}", "train {training_loss}"]}))
    folder = Path(job["run_dir"])
    path = folder / "ps" / "metrics.jsonl"
    kept = [(event["event"], event["step"]) for event in read_metrics(path, without_repeats=True)[1:]]
    assert [step for kind, step in kept if kind == "evaluation"] == [7]
    assert [step for kind, step in kept if kind == "step"] == [2, 3, 5, 7, 8, 9]

    clock = {event["step"]: event["clock"] for event in read_metrics(path) if event["event"] == "step"}
    [run], [losses] = load_runs([folder]), load_runs([folder], measure="training_loss")
    assert (run.rounds, run.values) == ((1, 3, 4, 6, 7), (10, 30, 40, 60, 70))
    assert run.next_clock == tuple(clock[step + 1] for step in run.rounds)
    assert (losses.rounds, losses.values) == ((2, 3, 8), pytest.approx((1 / 2, 1 / 3, 1 / 8)))
    assert losses.clock == (clock[2], run.clock[1], clock[8])

    path.write_bytes(b"".join(path.read_bytes().splitlines(keepends=True)[:-1]))  # It has not ended.
    assert read_metrics(path, without_repeats=True) == read_metrics(path)


def test_load_does_not_import_the_distributions_of_scipy():
    program = "import sys; from kuiper import load; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert "kuiper.analysis.loading" in modules
    assert "scipy.special" not in modules
