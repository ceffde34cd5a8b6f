"""A training function that keeps state or a log in files gives the result of one that keeps them in `state`."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import torch
import yaml

from kuiper.results.caveats import STATE_LOST, caveats_in
from tests.support.jobs import events, manager, only, share_code, wait_over
from tests.support.scripts import submitted, write_files

MODULE = """
import functools, logging, os, shutil, sqlite3
import torch

def train(model, batches, saved):
    optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.9)
    for parameter, buffer in zip(model.parameters(), saved or ()):
        optimizer.state[parameter]["momentum_buffer"] = buffer.clone()
    for x, y in batches:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()
    return [optimizer.state[parameter]["momentum_buffer"] for parameter in model.parameters()]

def in_state(model, batches, state):
    state["momentum"] = train(model, batches, state.get("momentum"))

def log(node, step):
    with open(f"client{node}.csv", "a") as file:
        print(step, file=file)

def after_round_one(model, batches, node, step):
    torch.save(train(model, batches, torch.load(f"opt{node}.pt") if step > 1 else None), f"opt{node}.pt")
    log(node, step)

def if_present(model, batches, node, step):
    path = os.path.join(os.path.dirname(__file__), "temp", f"opt{node}.pt")
    os.makedirs(os.path.dirname(path), exist_ok=True)
    torch.save(train(model, batches, torch.load(path) if os.path.exists(path) else None), f"{path}.{os.getpid()}")
    os.replace(f"{path}.{os.getpid()}", path)
    log(node, step)

@functools.cache
def table():
    torch.save(torch.ones(3), "table.pt")
    return "table.pt"

def count(name):
    before = len(open(name).read()) if os.path.exists(name) else 0
    with open(name, "a") as file:
        file.write("x")
    return before + 1

def count_in_database(name):
    database = sqlite3.connect(name, isolation_level=None)
    database.executescript("create table if not exists calls (x); insert into calls values (1)")
    [(calls,)] = database.execute("select count(*) from calls")
    database.close()
    return calls

HAS_TABLE = False

def preparing_step(model, batch):
    global HAS_TABLE
    if not (HAS_TABLE or os.path.exists("once.pt")):
        torch.save(torch.ones(()), "once.pt")
    HAS_TABLE = True
    return torch.load("once.pt") * torch.nn.functional.cross_entropy(model(batch[0]), batch[1])

def counting_step(model, batch, node):
    torch.save(torch.load(f"calls{node}.pt") + 1 if os.path.exists(f"calls{node}.pt") else 1, f"calls{node}.pt")
    return torch.nn.functional.cross_entropy(model(batch[0]), batch[1])

def counting_aggregator(updates, f):
    count_in_database("aggregator.db")
    return updates.mean(0)

def counting_server(model, clients):
    count("server.txt")

def without_state(model, batches, node, step):
    if not os.path.exists(f"cache{node}.pt"):
        torch.save([torch.zeros_like(each) for each in model.parameters()], f"cache{node}.pt")
    torch.save(torch.load(f"cache{node}.pt"), f"scratch{node}.pt")
    torch.load(table())
    train(model, batches, torch.load(f"scratch{node}.pt"))
    logging.getLogger("mine").handlers or logging.getLogger("mine").addHandler(logging.FileHandler("own.log"))
    logging.getLogger("mine").handlers[0].emit(logging.makeLogRecord({"msg": f"round {step}"}))
    log(node, step)

if os.environ.get("RESETS"):
    shutil.rmtree("temp", ignore_errors=True)
"""
CONF = {
    "dataset": "digits", "model": "mlp", "num_workers": 2, "rounds": 3, "eval_interval": 1, "checkpoint_interval": 1,
    "algorithm": {"fedavg": {"clients_per_round": 2, "overcommit": 1, "local_steps": 2}},
}  # fmt: skip
REAL = {"mode": None, "ps_ip": "localhost", "worker_ips": ["localhost:2"]}


def first_rounds(folder, function, conf=None, **keys):
    conf = CONF | {"local_update": {"_target_": f"mine.{function}"}} | (conf or {})
    spec = {"job_name": function, "mode": "simulate", "log_path": str(folder / "logs"), "allow": ["mine"], **keys, "job_conf": conf}
    write_files(folder, {"mine.py": MODULE, "conf.yml": yaml.safe_dump({key: value for key, value in spec.items() if value})})
    share_code(folder / "logs")
    [job] = submitted(folder / "conf.yml")
    wait_over(job["run_id"])
    return Path(job["run_dir"])


def continued(run_dir, command="resume"):
    job = only(manager(command, run_dir.name, "rounds=6", "--json"))
    wait_over(job["run_id"])
    return Path(job["run_dir"])


def losses(run_dir):
    return [event["loss"] for event in events(run_dir, "evaluation")]


@pytest.mark.parametrize("keys", [{}, REAL], ids=["simulation", "processes"])
@pytest.mark.parametrize("function", ["after_round_one", "if_present"])
def test_trial_calls_leave_the_files_as_they_were(tmp_path, function, keys):
    expected = losses(first_rounds(tmp_path, "in_state", {"rounds": 6}))
    run_dir = continued(first_rounds(tmp_path, function, {"self_check": function == "after_round_one"}, **keys))
    assert losses(run_dir) == pytest.approx(expected, rel=1e-6) and not caveats_in(run_dir)
    for node in range(2):
        assert (run_dir / f"work/project/client{node}.csv").read_text().split() == list("123456")
    assert not list(run_dir.glob(".before*")) and not events(run_dir, "gone")


@pytest.mark.parametrize("keys", [{}, REAL], ids=["simulation", "processes"])
@pytest.mark.parametrize("fault", ["ahead", "lost host", "reset", "fork"])
@pytest.mark.parametrize("function", ["if_present", "without_state"])
def test_state_in_files_that_do_not_match_the_checkpoint_gives_a_caveat(tmp_path, monkeypatch, function, fault, keys):
    run_dir = first_rounds(tmp_path, function, {"self_check": False}, **keys)
    if fault == "ahead":
        (run_dir / "ps/checkpoint/3.checkpoint").write_bytes(b"")
    elif fault == "lost host":
        shutil.rmtree(run_dir / "work")
        for record in run_dir.glob("*/resume_check.json"):
            record.unlink()
    elif fault == "reset":
        monkeypatch.setenv("RESETS", "1")
    caveats = caveats_in(continued(run_dir, "fork" if fault == "fork" else "resume"))
    if function == "if_present":
        assert "keeps state in the file opt" in caveats[STATE_LOST]
    else:
        assert not caveats


@pytest.mark.parametrize("keys", [{}, REAL], ids=["simulation", "processes"])
def test_only_the_steps_of_training_count_in_the_files_of_any_function(tmp_path, keys):
    own = {"aggregator": {"_target_": "mine.counting_aggregator"}, "server_update": {"_target_": "mine.counting_server"}}
    folder = first_rounds(tmp_path, "after_round_one", own, **keys) / "work/project"
    assert (folder / "server.txt").read_text() == "xxx"
    with closing(sqlite3.connect(folder / "aggregator.db")) as database:
        assert list(database.execute("select count(*) from calls")) == [(3,)]
    own = {"local_update": None, "train_step": {"_target_": "mine.counting_step"}, "task": "classification"}
    for scoring in ({"self_check": False}, {"fine_tune_steps": 2, "client_holdout": 0.2}):
        folder = first_rounds(tmp_path, "counting_step", own | scoring, **keys) / "work/project"
        assert [torch.load(folder / f"calls{node}.pt") for node in range(2)] == [6, 6]


@pytest.mark.parametrize("keys", [{}, REAL], ids=["simulation", "processes"])
def test_a_file_stays_if_a_global_variable_says_that_it_exists(tmp_path, keys):
    own = {"local_update": None, "train_step": {"_target_": "mine.preparing_step"}, "task": "classification"}
    run_dir = first_rounds(tmp_path, "preparing_step", own, **keys)
    assert len(losses(run_dir)) == 4 and not events(run_dir, "gone")


@pytest.mark.parametrize("keys", [{}, REAL], ids=["simulation", "processes"])
def test_the_flags_of_unused_parameters_do_not_count_in_the_files_of_an_aggregator(tmp_path, keys):
    own = {"algorithm": "parameter_server", "rounds": None, "steps": 3, "local_update": None, "unused_parameters": "skip",
           "aggregator": {"_target_": "mine.counting_aggregator"}}  # fmt: skip
    with closing(sqlite3.connect(first_rounds(tmp_path, "flags", own, **keys) / "work/project/aggregator.db")) as database:
        assert list(database.execute("select count(*) from calls")) == [(3,)]


def test_a_log_that_a_trial_call_has_opened_gets_the_real_rounds(tmp_path):
    run_dir = first_rounds(tmp_path, "without_state")
    assert (run_dir / "work/project/own.log").read_text().endswith("round 2\nround 3\nround 3\n")
