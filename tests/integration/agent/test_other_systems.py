"""macOS, with Linux's interfaces removed (see tests/emulated_macos.py); native Windows; the GPU under WSL2."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
import torch

from kuiper.agent import processes, survey
from kuiper.cluster import macos
from kuiper.cluster.hosts.agent import FOLDER, carried
from kuiper.data import prefetch
from tests import emulated_macos
from tests.support.agents import LONG, RUN_ID, SLEEP, Case, series_of, sh, sleepers, until
from tests.support.datasets import wrapped
from tests.support.jobs import ROOT, follow, only, trajectory, write_spec
from tests.support.macos import on_mac

CONF = {"dataset": "digits", "model": "softmax", "algorithm": "parameter_server", "aggregator": "median",
        "num_workers": 4, "steps": 6, "eval_interval": 3, "join_timeout": 300}
OWN_DATA = """
import torch

class Noisy(torch.utils.data.Dataset):
    def __len__(self):
        return 32

    def __getitem__(self, index):
        return torch.rand(4) + index % 2, index % 2

def load():
    return Noisy(), Noisy()
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> str:
    return emulated_macos.interpreter(tmp_path_factory.mktemp("macos"))


@pytest.fixture
def agent(python: str) -> list[str]:
    return [python, "-I", str(FOLDER)]


def test_the_interfaces_are_gone(python: str) -> None:
    attempts = ["open('/proc/self/stat')", "os.listdir('/proc')", "os.stat('/dev/shm')", "os.sched_getaffinity(0)",
                "signal.sigtimedwait([], 0)", "ctypes.CDLL(None).prctl", "socket.socket(socket.AF_UNIX).bind(b'\\0x')"]
    script = ("import ctypes, os, signal, socket, sys\nfor code in sys.argv[1:]:\n"
              "    try: eval(code)\n    except (OSError, AttributeError): print('gone')")
    for interpreter, gone in ((python, len(attempts)), (sys.executable, 0)):
        assert subprocess.check_output([interpreter, "-I", "-c", script, *attempts]).count(b"gone") == gone


def test_the_process_table_agrees_with_proc(monkeypatch: pytest.MonkeyPatch) -> None:
    with subprocess.Popen(SLEEP, env={"A": "b c"}) as child:
        until(lambda: processes.environ(child.pid) == b"A=b c\0")
        assert child.pid in macos.pids() and macos.environ(child.pid) == b"A=b c"
        _, parent, start = macos.stat(child.pid)
        assert parent == os.getpid() and start != macos.stat(parent)[2]
        monkeypatch.setattr(psutil._pslinux, "boot_time", lambda: 0.0)  # the clock is set
        for number, state in ((signal.SIGSTOP, "T"), (signal.SIGKILL, "Z")):
            os.kill(child.pid, number)
            until(lambda state=state: processes.stat(child.pid)[0] == state)
            assert macos.stat(child.pid) == (state, parent, start)
    assert macos.stat(child.pid) is None and macos.environ(child.pid) == b""


def test_agents_queue_and_stop_on_macos(agent: list[str], python: str, tmp_path: Path) -> None:
    """Orphans are found by their session, or by their marker after they have left it."""
    first, queued = (Case(tmp_path / "runs" / "job" / name / "ps", f"{RUN_ID}-{name}", agent) for name in "ab")
    daemon = "import os, time; os.fork() and os._exit(0); os.setsid(); print('daemon', flush=True); time.sleep(600)"
    assert first.start(SLEEP, setup_commands=[f"(env -i sleep {LONG} &)", f'{python} -c "{daemon}"']) == "ready"
    assert queued.start(sh("exit 3"), series=series_of(queued, first)) == "ready"
    until(lambda: sleepers() and "daemon" in first.log)
    facts = first.look()
    assert facts["alive"] and facts["agent_alive"] and queued.look()["after"] == str(first.folder.parent)
    assert facts["proc.json"]["boot_id"] == emulated_macos.BOOT[:-1].decode()
    assert facts["proc.json"]["machine_id"] == emulated_macos.HARDWARE.hex()
    assert json.loads(first.stop().stdout) == {"left": []} and first.json("exit.json")["signal"] == signal.SIGTERM
    assert not sleepers() and not processes.marked(KUIPER_RUN=first.run_id)
    until(lambda: (queued.folder / "exit.json").exists())
    assert queued.json("exit.json")["code"] == 3


def test_stop_after_the_agent_was_killed_on_macos(agent: list[str], tmp_path: Path) -> None:
    case = Case(tmp_path / "run" / "ps", program=agent)
    case.start(sh(f"sleep {LONG} & wait"))
    until(sleepers)
    os.kill(case.json("agent.lock")["pid"], signal.SIGKILL)
    assert json.loads(case.stop().stdout) == {"left": []} and not sleepers()


def test_a_trial_on_macos(agent: list[str]) -> None:
    done = subprocess.run([*agent, "trial", "60", *sh(f"(env -i sleep {LONG} &); exit 7")], timeout=120)
    assert done.returncode == 7 and not sleepers()


def test_a_mac_is_refused_as_a_remote_host(python: str, tmp_path: Path) -> None:
    done = subprocess.run([python, "-I", *carried(["look"])], capture_output=True, text=True, cwd=tmp_path)
    assert done.returncode == 1 and "must run Linux" in done.stderr and "Traceback" not in done.stderr


def test_a_local_job_on_macos_equals_one_on_linux(python: str, tmp_path: Path) -> None:
    path = write_spec(tmp_path, "local", CONF, 1, log_path=str(tmp_path / "logs"), setup_commands=["export A=b"])
    job = only(on_mac(python, "submit", path, "--follow", "--json"))
    for words in (["list"], ["status", "local"], ["logs", "local"], ["collect", "local"], ["show", "local"]):
        on_mac(python, *words)
    on_mac(python, "plot", "local", "-o", tmp_path / "plot.png")
    on_linux = follow(write_spec(tmp_path / "logs", "linux", CONF, 0), "--simulate")
    assert trajectory(job["run_dir"]) == trajectory(on_linux["run_dir"]) and (tmp_path / "plot.png").stat().st_size
    on_mac(python, "clean", "local", "--yes")
    on_mac(python, "clean", "--older-than", "0s", "--yes")
    assert not list(tmp_path.glob("logs/local/*")) and not list(tmp_path.glob("logs/.code/*"))


@pytest.mark.parametrize("helpers", [{"pool": 2}, {"loader_workers": 1}], ids=["pool", "loader"])
def test_helper_processes_on_macos(helpers: dict[str, int], python: str, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(OWN_DATA)
    conf = {**CONF, "aggregator": "average", "dataset": {"_target_": "mine.load"}, "batch_size": 4}
    path = write_spec(tmp_path, "mac", conf | helpers, 0, allow=["mine"])
    job = only(on_mac(python, "submit", path, "--simulate", "--follow", "--json"))
    assert "is ignored" not in Path(job["run_dir"], "ps", "log").read_text()
    on_linux = follow(write_spec(tmp_path, "linux", conf, 0, allow=["mine"]), "--simulate")
    assert trajectory(job["run_dir"]) == trajectory(on_linux["run_dir"])


def test_a_dataset_that_cannot_be_spawned_is_read_in_process(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(prefetch, "_FORKS", False)
    data = wrapped(lambda index: (torch.zeros(2), index % 2))
    assert prefetch.with_prefetch(data, 2) is data and "loader_workers is ignored" in caplog.text


@pytest.mark.parametrize("start", ["runpy.run_path('manager.py', run_name='__main__')", "import kuiper.analysis"])
def test_native_windows_gets_one_sentence(start: str) -> None:
    script = f"import runpy, sys; sys.platform = 'win32'; sys.modules.update(fcntl=None, pwd=None, resource=None); {start}"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, cwd=ROOT)
    assert done.returncode == 1 and len(done.stderr.splitlines()) == 1 and "WSL2" in done.stderr


def test_gpus_under_wsl2(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """There is no /proc/driver/nvidia, and nvidia-smi is not on the PATH of an ssh session."""
    for name, path in (("DRIVER", "nvidia"), ("WSL_DEVICE", "dxg"), ("WSL_FOLDER", "lib")):
        monkeypatch.setattr(survey, name, str(tmp_path / path))
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / "dxg").touch()
    (tmp_path / "lib").mkdir()
    assert not survey.has_driver()  # another vendor's GPU
    (tmp_path / "lib" / "libcuda.so.1").touch()
    assert survey.has_driver() and survey.gpus() is None  # left to torch
    tool = tmp_path / "lib" / "nvidia-smi"
    tool.write_text("#!/bin/sh\necho 'GPU 0: RTX 4090 (UUID: GPU-a)'\necho 'GPU 1: RTX 4090 (UUID: GPU-b)'\n")
    tool.chmod(0o755)
    assert survey.smi() == str(tool) and survey.gpus() == 2
