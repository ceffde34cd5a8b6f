"""The user's code meets the same surroundings however its job is started. tests/cluster/test_routes.py adds SSH and Slurm."""

import json
from pathlib import Path

import numpy as np
import pytest

from kuiper.cluster.prepare import code
from kuiper.config.load import load
from tests.support.jobs import events, manager, wait_over, write_spec
from tests.support.routes import first_run, result, result_of_run, write_project
from tests.support.slow_rounds import FAMILIES, KEYS, assert_stop_keeps_the_round

SIMULATE = "submit conf.yml --simulate --follow"
ROUTES = {
    "simulation": [f"{SIMULATE} -o pool=null"],
    "study": [f"{SIMULATE} -o seed=[1,2]"],
    "pool": [f"{SIMULATE} -o pool=2"],
    "processes": ["submit conf.yml --follow"],
    "resume": [f"{SIMULATE} -o rounds=2 -o checkpoint_interval=2", "resume research -o rounds=4 --follow"],
}
CONF = {"algorithm": "all_reduce", "num_workers": 2, "steps": 1, "model": "softmax", "dataset": {"_target_": "mine.load"}}
LOADER = """
import os, pathlib, numpy as np, torch

def load(seed, root="./data", name="toy"):
    {line}
    return [torch.utils.data.TensorDataset(torch.rand(64, 8), torch.arange(64) % 2)] * 2
"""
PROBE = """
import atexit, gc, inspect, json, logging, multiprocessing, os, signal, sys, threading, traceback
import numpy as np, torch
import remote  # The agent's package has this name too.

def observe(path):
    global FILE
    FILE = open(path, "w")  # It is never closed.
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        child = pool.apply(remote.answer)
    frames = [each for each in inspect.stack() if each.code_context]
    seen = {
        "stack": [(os.path.basename(each.filename), each.function) for each in frames if "runpy" not in each.filename],
        "formatted": "observe" in "".join(traceback.format_stack()), "exception": repr(sys.exc_info()),
        "main": [sys.modules["__main__"].__spec__.name, sys.argv[0], sys.orig_argv[1:3]], "path": [each.rpartition(os.sep + "work" + os.sep)[2] for each in (*sys.path, os.getcwd())],
        "logging": [logging.root.level, *(len(logging.getLogger(name).handlers) for name in ("", "kuiper"))],
        "streams": [(each.encoding, each.write_through, each.isatty()) for each in (sys.stdout, sys.stderr)], "input": sys.stdin.read(),
        "handlers": {each.name: str(signal.getsignal(each)).partition(" at ")[0] for each in signal.Signals},
        "blocked": sorted(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
        "process": [multiprocessing.current_process().name, threading.current_thread().name, child, gc.isenabled()],
        "torch": [torch.get_num_threads(), torch.autograd.is_multithreading_enabled()],
        "variables": sorted(os.environ.keys() - {"KUIPER_QUEUED"}),
    }
    atexit.register(lambda: json.dump({"seen": seen, "unseeded": np.random.default_rng().random()}, FILE))
    atexit.register(print, "no newline", end="")
"""


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.in_ci
def test_research_code_has_one_result(route, cold):
    expected = result_of_run()
    write_project(ps_ip="localhost", worker_ips=["localhost:2"])
    run_dir = [first_run(line) for line in ROUTES[route]][-1]
    assert result(run_dir) == expected
    log = (run_dir / "ps" / "log").read_text()
    assert route != "pool" or ("2 processes compute" in log and "one process" not in log)
    assert bool(events(run_dir, "resumed")) == (route == "resume")


@pytest.mark.parametrize("command", ["run", "submit --simulate", "submit --simulate -o pool=2", "submit --simulate -o seed=[1] -o save_model=last", "submit"])
def test_a_stop_keeps_slow_rounds_and_a_large_model(command, tmp_path):
    conf = FAMILIES["federated"] | {"seed": 1}
    assert_stop_keeps_the_round(write_spec(tmp_path, "job", conf, 1, **KEYS), conf, command)


def test_a_forked_job_sees_what_a_new_interpreter_sees(tmp_path, cold):
    Path("remote.py").write_text("def answer():\n    return 42\n")
    Path("mine.py").write_text(PROBE + LOADER.format(line=f"observe({str(tmp_path)!r} + f'/.{{seed}}.json')"))
    write_spec(tmp_path, "conf", CONF, 0, allow=["mine"], ignore=[".1.json"])
    for name, seeds in (("alone", "1"), ("study", "[2,3]")):
        run_dir = first_run(f"{SIMULATE} -o job_name={name} -o seed={seeds}")
        assert wait_over(name) == 0 and "no newline" in (run_dir / "ps" / "log").read_text()
    found = [json.loads(Path(f".{seed}.json").read_text()) for seed in (1, 2, 3)]
    assert found[0]["seen"] == found[1]["seen"] == found[2]["seen"]
    assert len({each["unseeded"] for each in found}) == 3


@pytest.mark.parametrize("line", [
    "np.load(os.path.join(root, f'{name}.npy'))",
    "np.loadtxt(os.path.join(root, f'{name}.txt'))",
    "np.load(pathlib.Path(__file__).parent / root / f'{name}.npy')",
], ids=["with_filename", "without_filename", "beside_the_module"])
def test_a_build_misses_the_files_that_the_job_misses_and_the_remedy_works(line, tmp_path):
    Path("data").mkdir()
    np.save("data/toy.npy", [1])
    np.savetxt("data/toy.txt", [1])
    for index in range(1000):  # The folder is too large to copy.
        Path("data", str(index)).touch()
    Path("mine.py").write_text(LOADER.format(line=line))
    write_spec(tmp_path, "conf", CONF, 0, allow=["mine"])
    for command in ("check conf.yml --simulate --build", SIMULATE, f"{SIMULATE} -o job_name=study -o seed=[1,2]"):
        failed = manager(*command.split())
        text = " ".join((failed.stdout + failed.stderr).split())
        assert failed.returncode and "data: [data]" in text and "--pdb" not in text
        assert manager(*command.split(), "-o", "data=[data]").returncode == 0
    assert manager(*SIMULATE.split(), "-o", "dataset.root=./data").returncode == 0


@pytest.mark.parametrize("command", ["check conf.yml --simulate --build", SIMULATE])
def test_the_remedy_for_a_file_beside_the_module_works(command, tmp_path):
    Path("lib").mkdir()
    Path("lib/settings.json").write_text("{}")
    Path("lib/mine.py").write_text(LOADER.format(line="open('settings.json').close()"))
    write_spec(tmp_path, "conf", CONF | {"dataset": {"_target_": "lib.mine.load"}}, 0, allow=["lib"])
    failed = manager(*command.split())
    text = " ".join((failed.stdout + failed.stderr).split())
    offered = "pathlib.Path(__file__).parent / 'settings.json'"
    assert failed.returncode and offered in text and "lacks" not in text
    Path("lib/mine.py").write_text(LOADER.format(line=f"open({offered}).close()"))
    assert manager(*command.split()).returncode == 0


def test_a_module_finds_files_below_its_folder_if_that_is_on_pythonpath(tmp_path, monkeypatch):
    Path("conf").mkdir()
    Path("conf/width.txt").write_text("8")
    Path("mine.py").write_text(LOADER.format(line="assert (pathlib.Path(__file__).parent / 'conf' / 'width.txt').read_text() == '8'"))
    write_spec(tmp_path, "conf", CONF, 0, allow=["mine"])
    monkeypatch.setenv("PYTHONPATH", ".")
    monkeypatch.syspath_prepend(tmp_path)
    done = manager(*SIMULATE.split())
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("module", ["", "__file__"])
def test_the_dataset_is_linked_and_not_copied(module, tmp_path):
    Path("data.npz").write_bytes(bytes(2000))
    Path("make_data.py").write_text("'data.npz'")
    Path("mine.py").write_text(module)
    spec = load(write_spec(tmp_path, "conf", CONF | {"dataset": {"npz": {"path": "data.npz"}}}, 0, allow=["mine"]), simulate=True)
    snapshot = code.snapshot_of(spec)
    assert "spec/data.npz" not in snapshot.contents and snapshot.shared == ["data.npz"]
    assert code.pack_again(snapshot.record, tmp_path, spec.allow, tmp_path / "logs").digest == snapshot.digest
