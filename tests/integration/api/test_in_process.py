"""`run` and `simulate(in_process=True)`: a job in the calling process, recorded like any other."""

import asyncio
import cProfile
import gc
import importlib
import io
import json
import logging
import os
import pickle
import pstats
import random
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import yaml

import kuiper
from kuiper.cli.app import run
from kuiper.errors import JobFailed, UsageError
from kuiper.learner.device import gpu_settings
from tests.emulated_gpu import emulated_gpu

MANAGER = Path(kuiper.__file__).parents[1] / "manager.py"
MINE = """
import os, signal, torch

def factor(step, steps):
    secret, action = 6 * 7, os.environ.get("ACTION") if step == 6 else None
    if action == "breakpoint":
        breakpoint()
    if action == "raise":
        torch.nn.Linear(2, 2)(torch.zeros(3))
    if action == "exit":
        raise SystemExit(0)
    if action in ("SIGINT", "SIGTERM"):
        signal.raise_signal(getattr(signal, action))
        assert action == "SIGTERM", "Ctrl-C has to interrupt this function"
    return 1.0

def network():
    return torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.Dropout(0.1), torch.nn.Linear(8, 3))

class Samples(torch.utils.data.Dataset):
    def __len__(self):
        return 64
    def __getitem__(self, index):
        open(f"read_by_{os.getpid()}", "w").close()
        return torch.randn(4), index % 3

def data():
    return Samples(), Samples()
"""
SPEC = {"job_name": "job", "allow": ["mine"], "job_conf": {
    "algorithm": "parameter_server", "num_workers": 2, "steps": 12, "eval_interval": 4, "checkpoint_interval": 4,
    "dataset": {"synthetic": {"samples": 64, "test_samples": 32, "features": 4, "classes": 3}},
    "model": {"_target_": "mine.network"}, "schedule": {"_target_": "mine.factor"},
}}


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "mine.py").write_text(MINE)
    (tmp_path / "conf.yml").write_text(yaml.safe_dump(SPEC))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("PYTHONBREAKPOINT", raising=False)
    return tmp_path


@pytest.fixture
def command(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Any:
    def call(line: str, code: int = 0, typed: str = "") -> str:
        monkeypatch.setattr(sys, "argv", ["kuiper", *line.split()])
        monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
        capsys.readouterr()
        thresholds = gc.get_threshold()
        with pytest.raises(SystemExit) as end:
            run()
        gc.set_threshold(*thresholds)
        out, call.stderr = capsys.readouterr()
        assert (end.value.code or 0) == code, (out, call.stderr)
        return out

    return call


def state(command: Any) -> tuple[str, str]:
    [job] = json.loads(command("list --json -n 1"))
    return job["state"], job["reason"]


def paused_at_breakpoint() -> subprocess.Popen[str]:
    child = subprocess.Popen([sys.executable, MANAGER, "run", "conf.yml", "-q"], env=os.environ | {"ACTION": "breakpoint"},
                             stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    line = child.stdout.readline()
    assert line.startswith(f"> {Path.cwd() / 'mine.py'}(") and "factor()" in line
    return child


def test_a_run_works_with_the_other_commands(command: Any) -> None:
    [job] = json.loads(command("run conf.yml -o seed=3 batch_size=4 --json"))
    assert job["state"] == "SUCCEEDED" and "step 12/12" in command.stderr
    [loaded] = kuiper.load("job")
    assert (loaded.config["conf"]["seed"], loaded.config["conf"]["batch_size"]) == (3, 4)
    assert "SUCCEEDED" in command("status job") and "training ends" in command("logs job")
    for line in ("wait job", "stop job", "collect job", "show job", "plot job -o a.svg", "report job --format csv -o a.csv"):
        command(line)
    assert Path("a.svg").stat().st_size and Path("a.csv").stat().st_size


def test_quitting_at_a_breakpoint_stops_the_run_and_resume_finishes_it(command: Any) -> None:
    with paused_at_breakpoint() as child:
        assert state(command) == ("RUNNING", "")
        child.stdin.write("p secret\nquit\n")
        child.stdin.close()
        assert "(Pdb) 42" in child.stdout.read()  # `communicate` would miss what `readline` has buffered
    assert (child.returncode, state(command)) == (103, ("STOPPED", ""))
    command("resume job")
    command("wait job")
    [resumed] = kuiper.load("job")
    assert '"event": "resumed"' in (resumed.folder / "ps/metrics.jsonl").read_text()
    [whole] = kuiper.simulate("conf.yml", in_process=True)
    assert resumed.loss == pytest.approx(whole.loss, rel=1e-6) and len(whole.loss) == 4


def test_a_breakpoint_in_a_submitted_job_points_to_run(command: Any, monkeypatch: Any) -> None:
    monkeypatch.setenv("ACTION", "breakpoint")
    said = command("submit conf.yml --simulate --follow", 100) + command.stderr
    assert "remove the `breakpoint()`, or debug with `kuiper run SPEC`" in said


def test_a_dataset_is_read_in_this_process_despite_loader_workers(project: Path) -> None:
    conf = SPEC["job_conf"] | {"dataset": {"_target_": "mine.data"}, "loader_workers": 1, "self_check": False}
    (project / "conf.yml").write_text(yaml.safe_dump(SPEC | {"job_conf": conf}))
    kuiper.simulate("conf.yml", in_process=True)
    assert [path.name for path in project.glob("read_by_*")] == [f"read_by_{os.getpid()}"]


def test_a_run_records_the_settings_of_its_spec(command: Any) -> None:
    command("run conf.yml -o loader_workers=2")
    [loaded] = kuiper.load("job")
    assert pickle.loads(next(loaded.folder.rglob("training_perf")).read_bytes())["config"]["loader_workers"] == 2


def test_stop_ends_a_run_that_waits_at_a_prompt(command: Any) -> None:
    with paused_at_breakpoint() as child:
        command("stop job --grace 0")
        assert (child.wait(), state(command)) == (103, ("STOPPED", ""))


@pytest.mark.parametrize(("action", "raised", "expected", "checkpoint"), [
    ("raise", RuntimeError, "FAILED", 4), ("exit", SystemExit, "FAILED", 4),
    ("SIGINT", KeyboardInterrupt, "STOPPED", 4), ("SIGTERM", JobFailed, "STOPPED", 7),
])
def test_the_end_is_recorded_while_the_caller_lives_on(
    action: str, raised: type, expected: str, checkpoint: int, command: Any, monkeypatch: Any, caplog: Any
) -> None:
    monkeypatch.setenv("ACTION", action)
    with pytest.raises(raised):
        kuiper.simulate("conf.yml", in_process=True)
    found, reason = state(command)
    assert found == expected and (raised.__name__ in reason) == (expected == "FAILED")
    newest = max(int(path.stem) for path in Path("logs").glob("job/*/ps/checkpoint/*.checkpoint"))
    assert newest == checkpoint
    monkeypatch.delenv("ACTION")
    assert kuiper.simulate("conf.yml", in_process=True)[0].state == "SUCCEEDED"
    gc.collect()
    assert not [record for record in caplog.records if record.name == "asyncio"]  # "exception was never retrieved"


@pytest.mark.parametrize(("ending", "frame", "error"), [
    ("", "factor()", "RuntimeError"),  # raised inside torch, below the user's frame, and wrapped in an exception group
    ("def load():\n    secret = 42\n    raise ImportError('no driver')\nload()\n", "load()", "ImportError"),  # a __cause__
])
def test_pdb_opens_in_the_users_frame(ending: str, frame: str, error: str, command: Any, monkeypatch: Any) -> None:
    Path("mine.py").write_text(MINE + ending)
    monkeypatch.setenv("ACTION", "raise")
    out = command("run conf.yml --pdb", code=100, typed="p secret\nquit\n")
    first = out.splitlines()[0]
    assert first.startswith(f"> {Path.cwd() / 'mine.py'}(") and first.endswith(frame) and "(Pdb) 42" in out
    assert f"\n{error}: " in command.stderr and state(command)[0] == "FAILED"


def test_a_profiler_sees_the_original_file(project: Path) -> None:
    with cProfile.Profile() as profile:
        kuiper.simulate("conf.yml", in_process=True)
    calls = {(file, name): count for (file, _, name), (count, *_) in pstats.Stats(profile).stats.items()}
    assert calls[str(project / "mine.py"), "factor"] >= 12


def test_the_settings_of_gpu_kernels_do_not_outlast_a_run(project: Path) -> None:
    def settings() -> list[Any]:
        return [gpu_settings(), torch.backends.cuda.matmul.allow_tf32, torch.get_float32_matmul_precision()]

    changed = {"tf32": True, "deterministic": True, "cudnn_benchmark": True}
    with emulated_gpu():
        before = settings()
        kuiper.simulate({**SPEC, "job_conf": SPEC["job_conf"] | changed}, in_process=True)
        assert settings() == before


def test_each_call_runs_the_current_files_and_restores_the_interpreter(project: Path, monkeypatch: Any) -> None:
    def global_state() -> list[Any]:
        return [
            list(sys.path), dict(os.environ), sys.modules["mine"], torch.get_num_threads(), gc.get_freeze_count(),
            torch.autograd.is_multithreading_enabled(), torch.is_grad_enabled(), torch.get_rng_state().tolist(),
            np.random.get_state()[1].tolist(), random.getstate(), list(logging.getLogger("kuiper").handlers),
            signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM), sys.stdout, sys.stderr,
        ]

    stale = type(sys)("mine")
    stale.__file__ = str(project / "mine.py")
    monkeypatch.setitem(sys.modules, "mine", stale)
    spec = {**SPEC, "job_conf": {**SPEC["job_conf"], "threads": torch.get_num_threads() + 1}}
    [first] = kuiper.simulate(spec, in_process=True)  # libraries set variables when they are first imported
    Path("mine.py").write_text(MINE.replace("return 1.0", "return 0.00"))
    gc.unfreeze()
    with torch.no_grad():
        torch.rand(1), np.random.rand(), random.random()
        before = global_state()
        [frozen] = kuiper.simulate(spec, in_process=True)
        assert global_state() == before
    assert first.loss[-1] < first.loss[0] and set(frozen.loss) == {first.loss[0]}


def test_a_module_that_is_imported_in_place_runs_as_it_is_now(project: Path, tmp_path_factory: Any, monkeypatch: Any) -> None:
    """`__file__` keeps a module of an editable installation from being copied with the job."""
    helper = tmp_path_factory.mktemp("installed") / "editable_helper.py"
    monkeypatch.setattr(sys, "path", [*sys.path, str(helper.parent)])
    Path("mine.py").write_text("import editable_helper" + MINE.replace("return 1.0", "return editable_helper.RATE"))
    helper.write_text("from editable_rates import RATE\nHERE = __file__")
    (rates := helper.with_name("editable_rates.py")).write_text("RATE, HERE = 1.0, __file__")
    importlib.import_module("editable_helper")
    [first] = kuiper.simulate(SPEC, in_process=True)
    rates.write_text("RATE, HERE = 0.00, __file__")
    [frozen] = kuiper.simulate(SPEC, in_process=True)
    del sys.modules["editable_helper"], sys.modules["editable_rates"]
    assert first.loss[-1] < first.loss[0] and set(frozen.loss) == {first.loss[0]}


def test_inside_a_running_event_loop() -> None:
    async def cell() -> Any:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        runs = kuiper.simulate("conf.yml", in_process=True)
        assert (asyncio.get_running_loop(), asyncio.current_task()) == (loop, task)
        return await asyncio.to_thread(kuiper.simulate, "conf.yml", in_process=True), runs

    [in_thread], [in_loop] = asyncio.run(cell())
    assert in_loop.state == "SUCCEEDED" and in_loop.loss == in_thread.loss


@pytest.mark.parametrize(("setting", "remedy"), [("seed=[1,2]", "seed=1"), ("study.grid.batch_size=[2,4]", "study=null")])
def test_several_jobs_are_refused_with_a_remedy_that_works(setting: str, remedy: str, command: Any) -> None:
    command(f"run conf.yml -o {setting}", code=UsageError.exit_code)
    assert f"-o {remedy}" in command.stderr and not Path("logs").exists()
    command(f"run conf.yml -o {setting} -o {remedy}")
