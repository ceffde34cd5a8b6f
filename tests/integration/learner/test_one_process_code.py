"""Code that works only in one process gives the result, output and files of one process, whatever `pool` is."""

import json
import os
import textwrap
from typing import NamedTuple

import pytest

from tests.support import forked
from tests.support.jobs import manager, trajectory, write_spec

MINE = """
import itertools, logging, os, queue, random, threading, warnings
from pathlib import Path
import numpy as np
import torch
from torch.nn import functional as F

HERE = Path(__file__).parent
X, Y = torch.randn(96, 4, generator=torch.Generator().manual_seed(0)), torch.arange(96) % 3


class Net(torch.nn.Linear):
    def __init__(self):
        super().__init__(4, 3)


def data():
    return torch.utils.data.TensorDataset(X, Y), torch.utils.data.TensorDataset(X[:48], Y[:48])


def server(model, clients, step):
    pass


def update(model, batches, optimizer, node, step):
    scale = 1 + float(factor(model, node, step)) % 1 if step > 2 else 1  # Workers are running by then.
    for x, y in batches:
        optimizer.zero_grad()
        (loss := scale * F.cross_entropy(model(x), y)).backward()
        optimizer.step()
    return loss.detach()


def factor(model, node, step):
    return 0

"""


class Way(NamedTuple):
    """Code that replaces a part of `MINE`, and a word of the reason for one process; None if workers keep computing."""

    code: str
    reason: str | None
    conf: dict = {}


def factor(body, before=""):
    return f"{before}\ndef factor(model, node, step):\n" + textwrap.indent(textwrap.dedent(body).strip(), "    ") + "\n"


SERVER = {"server_update": {"_target_": "mine.server"}}
DATASET = """
class Samples(torch.utils.data.Dataset):
    def __init__(self, name):
        {init}
    def __len__(self):
        return 96
    def __getitem__(self, index):
        {item}
def data():
    return Samples("train"), Samples("test")
"""
LABELS = """
class Samples(torch.utils.data.Dataset):
    def __init__(self):
        self.labels = {labels}
    def __len__(self):
        return 960
    def __getitem__(self, index):
        return X[index % 96], int(self.labels{at})
TRAIN = Samples()
def data():
    return TRAIN, Samples()
def server(model, clients, step):
    for index in range(1, 960, 6):
        TRAIN.labels{at} = step % 3
"""
TABLE = "import pandas as pd\nTABLE = pd.DataFrame({'seen': np.zeros(6)})"
TEACHER = """
def update(model, batches, optimizer, node, step, global_model, train=update):
    {}
    return train(model, batches, optimizer, global_model(X).sum().item(), step)
""" + factor("return node")
LOG = """
import logging.handlers
LOG, HANDLER = logging.getLogger("mine"), {}
HANDLER.setFormatter(logging.Formatter("%(levelname)s %(funcName)s %(message)s"))
LOG.setLevel("INFO")
LOG.addHandler(HANDLER)
LOG.addHandler(logging.StreamHandler())
def server(model, clients, step):
    LOG.info("said by the server")
    LOG.setLevel("DEBUG" if step > 5 else "INFO")
"""
LOG_FILE = LOG.format("logging.FileHandler(HERE / 'written')")
LOGS = "print('said first')\nLOG.warning('said %d%% %s', node, model)\nLOG.debug('said %d', step)\nprint('said last')\n"
BOARD = """
from torch.utils.tensorboard import SummaryWriter
WRITER = SummaryWriter(HERE / "board")
def server(model, clients, step):
    WRITER.add_scalar("norm", model.bias.norm(), step)
    if step == 9:
        WRITER.flush()
        print("said", sum(path.read_bytes().count(b"norm") for path in HERE.glob("board/*")))
"""
DERIVED = """
import copy
from torch.nn import Linear, utils
from torch.nn.utils import prune
def Net():
    return torch.nn.Sequential(utils.weight_norm(Linear(4, 4)), utils.spectral_norm(Linear(4, 4)), prune.l1_unstructured(Linear(4, 3), "weight", 0.5))
def check(model):
    assert torch.equal(model[2].weight, model[2].weight_orig * model[2].weight_mask)
    copy.deepcopy(model)
def server(model, clients, step):
    check(model)
"""
WAYS = {
    "log file": Way(factor(LOGS + "return 0", LOG_FILE), None, SERVER),
    "rotating log file": Way(factor(LOGS + "return 0", LOG.format("logging.handlers.RotatingFileHandler(HERE / 'written', 'a', 900, 1, delay=True)")), None, SERVER),
    "log of a discarded step": Way(factor(LOGS + "SEEN.extend([node] * (node > 3))\nreturn 0", LOG_FILE + "SEEN = []"), "mine.SEEN", SERVER),
    "log that clients read": Way(factor(LOGS + "return len((HERE / 'written').read_text()) / 7", LOG_FILE), "reads a log"),
    "log in memory": Way(factor(LOGS + "return len(HANDLER.buffer) / 7", LOG.format("logging.handlers.BufferingHandler(999)")), "changes"),
    "log level that clients set": Way(factor(LOGS + "LOG.setLevel(8 + node)\nreturn 0", LOG_FILE), "logging"),
    "TensorBoard on the server": Way(BOARD, None, SERVER),
    "TensorBoard on clients": Way(factor("for _ in range(20):\n    WRITER.add_scalar('norm', node, step)\nreturn 0", BOARD), "thread", SERVER),
    "weights that hooks compute": Way(DERIVED + TEACHER.format("step > 2 and (check(model), check(global_model))"), None, SERVER | {"self_check": True}),
    "sparse globals": Way(factor("return (COO @ CSR.to_dense() @ X[0])[0]", "COO, CSR = X[:4].to_sparse(), X[:4].to_sparse_csr()\n"
        "def server(model, clients, step):\n    global COO\n    COO = torch.eye(4).roll(step, 0).to_sparse()"), None, SERVER),
    "sparse global that clients write": Way(factor("return COO._values().data.mul_(0.9).sum()", "COO = X.to_sparse()"), "mine.COO"),
    "global dict by client": Way(factor("SEEN[node] = SEEN.get(node, 0) + 0.3\nreturn SEEN[node]", "SEEN = {}"), "mine.SEEN"),
    "global number": Way(factor("global CALLS\nCALLS += 1\nreturn CALLS / 7", "CALLS = 0"), "mine.CALLS"),
    "global array": Way(factor("TABLE[node, 5] += 0.3\nreturn TABLE[:, 5].sum()", "TABLE = np.zeros((6, 50_000))"), "mine.TABLE"),
    "tensor through .data": Way(factor("SUM.data[node] += 0.3\nreturn SUM.sum()", "SUM = torch.zeros(6)"), "mine.SUM"),
    "module imported late": Way(factor("import helper\nhelper.calls += 1\nreturn helper.calls / 7"), "helper.calls"),
    "attribute of a class": Way(factor("Net.calls = getattr(Net, 'calls', 0) + 1\nreturn Net.calls / 7"), "Net.calls"),
    "default argument": Way("def factor(model, node, step, seen=[]):\n    seen.append(node)\n    return len(seen) / 7", "mine.factor"),
    "counter on the model": Way(factor("model.calls = getattr(model, 'calls', 0) + 1\nreturn model.calls / 7"), None),
    "object on the model": Way(factor("model.draw = getattr(model, 'draw', random.Random(node))\nreturn model.draw.random()"), None),
    "iterator on the model": Way(factor("model.draw = getattr(model, 'draw', itertools.count())\nreturn next(model.draw) / 7"), "model.draw"),
    "attribute of a parameter": Way(factor("model.bias.calls = getattr(model.bias, 'calls', 0) + 1\nreturn model.bias.calls / 7"), None),
    "hook of a parameter": Way(factor("model.bias.register_hook(lambda gradient: 0.9 * gradient)\nreturn 0"), None),
    "closure": Way("def make():\n    calls = 0\n    def factor(*_):\n        nonlocal calls\n        calls += 1\n        return calls / 7\n    return factor\nfactor = make()", "closure"),
    "callable class": Way("class Factor:\n    __slots__ = ('calls',)\n    def __call__(self, *_):\n        self.calls = getattr(self, 'calls', 0) + 1\n        return self.calls / 7\nfactor = Factor()", "mine.factor"),
    "cache of a function": Way(factor("return drawn(node)", "import functools\n@functools.cache\ndef drawn(node):\n    return random.random()"), None),
    "NumPy generator": Way(factor("return RNG.random()", "RNG = np.random.default_rng(0)"), "mine.RNG"),
    "torch generator": Way(factor("return torch.rand((), generator=RNG)", "RNG = torch.Generator().manual_seed(0)"), "mine.RNG"),
    "Python generator": Way(factor("return next(COUNT) / 7", "COUNT = (each for each in itertools.count())"), "mine.COUNT"),
    "environment": Way(factor("os.environ['SEEN'] = os.environ.get('SEEN', '') + 'x'\nreturn len(os.environ['SEEN']) / 7"), "setting"),
    "global of the server": Way(factor("return SHARED['step'] / 7", "SHARED = {'step': 0}\ndef server(model, clients, step):\n    SHARED['step'] = step"), None, SERVER),
    "array of the server": Way(factor("return SHARED[7]", "SHARED = np.zeros(50_000)\ndef server(model, clients, step):\n    SHARED[7] += 0.3"), None, SERVER),
    "data that the server changes": Way("def server(model, clients, step):\n    X.mul_(0.9)", None, SERVER),
    "print": Way(factor("print('said', node, step)\nos.write(2, b'said again\\n')\nreturn 0"), None),
    "logging": Way(factor("LOG.info('said %d %d', node, step)\nreturn 0", "LOG = logging.getLogger('mine')\nLOG.setLevel('INFO')\nLOG.addHandler(logging.StreamHandler())"), None),
    "warning": Way(factor("warnings.warn('said once')\nreturn 0"), None),
    "open log file": Way(factor("print(node, step, file=FILE, flush=True)\nreturn 0", "FILE = open(HERE / 'written', 'a')"), "mine.FILE"),
    "appended file": Way(factor("with open(HERE / 'written', 'a') as file:\n    print(node, step, file=file)\nreturn 0"), "writes a file"),
    "torch.save": Way(factor("""
        total = (torch.load(HERE / "saved") if (HERE / "saved").exists() else 0) + 0.3
        torch.save(total, HERE / "saved")
        return total"""), "writes a file"),
    "file as a stream": Way(factor("return FILE.read(1)[0] / 7", "FILE = open(__file__, 'rb', buffering=0)"), "mine.FILE"),
    "thread": Way(factor("ASKED.put(node)\nreturn ANSWERS.get()", """
ASKED, ANSWERS = queue.SimpleQueue(), queue.SimpleQueue()
def answer():
    for count in itertools.count():
        ANSWERS.put(ASKED.get() + count / 7)
threading.Thread(target=answer, daemon=True).start()"""), "thread"),
    "executor": Way(factor("return THREADS.submit(lambda: node / 7).result()", "from concurrent.futures import ThreadPoolExecutor\nTHREADS = ThreadPoolExecutor(1)\nTHREADS.submit(int).result()"), "thread"),
    "wandb.log": Way(factor("wandb.log({'node': node})\nreturn wandb.run.step / 7", "import wandb\nif 'KUIPER_RUN' in os.environ:\n    wandb.init(mode='offline', dir=HERE, settings={'console': 'off'})"), "wandb"),
    "HDF5 file": Way("import h5py\n" + DATASET.format(
        init="with h5py.File(HERE / f'{name}.h5', 'w') as file:\n            file['x'] = X.numpy()\n        self.file = h5py.File(HERE / f'{name}.h5', 'r')",
        item="return torch.from_numpy(self.file['x'][index]), index % 3"), None),
    "loader_workers": Way(DATASET.format(init="pass", item="return X[index] + torch.rand(4), index % 3"), None, {"loader_workers": 1}),
    "counter in a Dataset": Way(DATASET.format(init="self.reads = [0] * 96", item="self.reads[index] += 1\n        return X[index] * (self.reads[index] > 2), index % 3"), "dataset"),
    "draws in evaluation": Way("class Net(Net):\n    def forward(self, x):\n        return F.dropout(super().forward(x), 0.5, True)", "random numbers"),
    "threads of torch": Way(factor("return (torch.ones(300, 300) @ torch.ones(300, 300)).exp2().isinf().sum() / 7"), None, {"threads": 2}),
    "Python of conda": Way("if 'KUIPER_RUN' in os.environ:\n    vars(os).pop('memfd_create', None)", None),
    "limit on file sizes": Way("import resource\nif 'KUIPER_RUN' in os.environ:\n    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 25, 1 << 25))", "ulimit"),
    "lock of tqdm": Way(factor("with tqdm.external_write_mode():\n    warnings.warn('said once')\nreturn 0", "from tqdm import tqdm\ntqdm.get_lock()"), None),
    "lock between processes": Way(factor("with LOCK:\n    warnings.warn('said once')\nreturn 0", "import multiprocessing\nLOCK = multiprocessing.Lock()"), "mine.LOCK"),
    "library that refuses forks": Way(factor("return node / 7 if os.getpid() == PID else signal.raise_signal(signal.SIGTERM) or 0", "import signal\nPID = os.getpid()"), "fork"),
    "corrected labels in an array": Way(LABELS.format(labels="np.arange(960) % 3", at="[index]"), None, SERVER),
    "corrected labels in dicts": Way(LABELS.format(labels="[{'y': each % 3} for each in range(960)]", at="[index]['y']"), None, SERVER),
    "corrected labels in pandas": Way("import pandas as pd" + LABELS.format(labels="pd.DataFrame({'y': np.arange(960) % 3})", at=".iloc[index, 0]"), "up to", SERVER),
    "table that clients read": Way(factor("return TABLE.iloc[node]['seen']", TABLE), None),
    "table that clients write": Way(factor("TABLE.loc[node, 'seen'] += 0.3\nreturn TABLE['seen'].sum()", TABLE), "mine.TABLE"),
    "values that trade places": Way(factor("return MASK.argmax() / 7", "MASK = np.zeros(50_000)\ndef server(model, clients, step):\n    MASK[step - 1 : step + 1] = 0, 1"), None, SERVER),
    "view of a memory map": Way(factor("SEEN[node] += 0.3\nreturn SEEN[node]", "SEEN = np.asarray(np.memmap(HERE / 'seen', float, 'w+', shape=6))"), "memory map"),
    "module loaded by path": Way(factor("helper.calls += 1\nreturn helper.calls / 7", """
from importlib import util
helper = util.module_from_spec(util.spec_from_file_location("helper", HERE / "helper.py"))
helper.__loader__.exec_module(helper)"""), "helper.calls"),
    "static method": Way(factor("return Tools.count()", "class Tools:\n    @staticmethod\n    def count(seen=[]):\n        seen.append(1)\n        return len(seen) / 7"), "Tools.count"),
    "spawned generators": Way(factor("return RNG.spawn(1)[0].random()", "RNG = np.random.default_rng(0)"), "mine.RNG"),
    "order of a dict": Way(factor("RECENT.move_to_end(node)\nreturn next(iter(RECENT)) / 7", "import collections\nRECENT = collections.OrderedDict.fromkeys(range(6))"), "mine.RECENT"),
    "weights that the server keeps": Way(factor("return KEPT[node].mul_(0.5).sum() if node in KEPT else 0",
        "KEPT = {}\ndef server(model, clients, step):\n    KEPT.update({each.id: each.weights['bias'] for each in clients})"), "mine.KEPT", SERVER),
    "order of a plain dict": Way(factor("RECENT[node] = RECENT.pop(node)\nreturn next(iter(RECENT)) / 7", "RECENT = dict.fromkeys(range(6))"), "mine.RECENT"),
    "dict that the server sorts": Way(factor("return list(RANKS).index(node) / 7",
        "RANKS = dict.fromkeys(range(6))\ndef server(model, clients, step):\n    global RANKS\n    RANKS = dict.fromkeys(reversed(RANKS))"), None, SERVER),
    "bit generator": Way(factor("return np.random.Generator(BITS).random()", "BITS = np.random.PCG64(0)"), "mine.BITS"),
    "hook of all modules": Way(factor("torch.nn.modules.module.register_module_forward_hook(lambda layer, x, y: 0.99 * y)\nreturn 0"), "global hook"),
    "autocast that the server enables": Way("def server(model, clients, step):\n    torch.set_autocast_enabled('cpu', step > 3)", None, SERVER),
    "precision that the server lowers": Way(factor("return len(torch.get_float32_matmul_precision()) / 9",
        "def server(model, clients, step):\n    torch.set_float32_matmul_precision('medium' if step > 3 else 'highest')"), None, SERVER),
    "hook of global_model": Way(TEACHER.format("global_model.register_forward_hook(lambda layer, x, y: 0.9 * y)"), "global_model"),
    "gradient of global_model": Way(TEACHER.format("assert global_model.bias.grad is None\n    global_model.train().requires_grad_()(X).sum().backward()"), None),
    "builtins": Way(factor("return ROUND / 7", "import builtins\ndef server(model, clients, step):\n    builtins.ROUND = step"), None, SERVER),
    "wandb.config": Way(factor("return wandb.config.round / 7", """
import wandb
if "KUIPER_RUN" in os.environ:
    wandb.init(mode="disabled")
def server(model, clients, step):
    wandb.config.update({"round": step}, allow_val_change=True)"""), None, SERVER),
    "replaced stdout": Way(factor("print(node, step)\nreturn 0", """
import sys
class Logger:
    def __init__(self):
        self.file = open(HERE / "written", "a")
    def write(self, text):
        self.file.write(text)
    def flush(self):
        pass
if "KUIPER_RUN" in os.environ:
    sys.stdout = Logger()
def server(model, clients, step):
    sys.stdout.file.flush()"""), "sys.stdout", SERVER),
}
CONF = {"algorithm": {"fedavg": {"clients_per_round": 5, "overcommit": 1, "local_steps": 2}}, "num_workers": 6, "rounds": 9, "batch_size": 4,
        "model": {"_target_": "mine.Net"}, "dataset": {"_target_": "mine.data"}, "local_update": {"_target_": "mine.update"},
        "task": "classification", "eval_interval": 2, "eval_batch_size": 16, "self_check": False,
        "schedule": {"_target_": "tests.support.eager_pool.constant"}}


def outcome(folder, way, pool):
    """Return all that a run has left, and what it has said about its pool."""
    folder.mkdir()
    (folder / "mine.py").write_text(MINE + way.code)
    (folder / "helper.py").write_text("calls = 0\n")
    spec = write_spec(folder, "job", CONF | way.conf | {"pool": pool}, 0, allow=["mine", "tests.support"])
    run_dir = forked.follow(spec, simulate=True)
    lines = (run_dir / "ps" / "log").read_text().splitlines()
    said = [line.replace(str(folder), "") for line in lines if "said" in line]
    logged = [json.loads(line)["msg"] for line in lines if line.startswith("{")]
    files = [path.read_text() for path in folder.glob("written")]
    return (trajectory(run_dir), said, files), " ".join(each for each in logged if each.startswith("pool: "))


@pytest.mark.parametrize("pool", ["auto", 3])
@pytest.mark.parametrize("name", WAYS)
def test_a_way_of_writing_gives_the_result_of_one_process(name, pool, tmp_path):
    way = WAYS[name]
    if "threads" in way.conf and pool == "auto":
        way = way._replace(reason="threads")
    (alone, _), (pooled, said) = outcome(tmp_path / "alone", way, None), outcome(tmp_path / "pooled", way, pool)
    assert pooled == alone
    assert ("up to" in said and "because" not in said) if way.reason is None else way.reason in said, said


@pytest.mark.parametrize("buffers", ["aggregate", "reestimate"])
def test_a_state_dict_has_nothing_of_the_node_that_trained_before(buffers, tmp_path):
    code = factor("""
        print("said", int(model[1].num_batches_tracked))
        return torch.cat([each.flatten() for each in model.state_dict().values()]).norm()""",
        "def Net():\n    return torch.nn.Sequential(torch.nn.Linear(4, 3), torch.nn.BatchNorm1d(3))")
    way = Way(code, None, {"buffers": buffers, "rounds": 4})
    (alone, _), (pooled, said) = (outcome(tmp_path / str(pool), way, pool) for pool in (None, 2))
    assert pooled == alone and set(alone[1]) == {"said 0"} and "because" not in said


def test_openmp_does_not_bind_all_workers_to_one_core(tmp_path, monkeypatch, cold):
    monkeypatch.setenv("OMP_PROC_BIND", "true")
    (tmp_path / "mine.py").write_text(MINE + factor(f"assert os.sched_getaffinity(0) == {os.sched_getaffinity(0)}\nreturn 0"))
    spec = write_spec(tmp_path, "job", CONF | {"pool": 2, "rounds": 3, "schedule": "constant"}, 0, allow=["mine"])
    assert manager("submit", str(spec), "--simulate", "--follow").returncode == 0


def test_an_exception_in_a_worker_shows_the_users_line(tmp_path):
    (tmp_path / "mine.py").write_text(MINE + factor("return 1 / (node - 4)"))
    job = forked.Forked(write_spec(tmp_path, "job", CONF | {"pool": 2}, 0, allow=["mine", "tests.support"]), simulate=True)
    error = json.loads((job.run_dir / "ps" / "error.json").read_text())
    assert error["type"] == "ZeroDivisionError" and "in factor: return 1 / (node - 4)" in error["message"]
    assert "up to 2" in (job.run_dir / "ps" / "log").read_text()


@pytest.mark.parametrize("left", [2, 1])
def test_the_task_of_a_killed_worker_is_computed_again_with_fewer_workers(left, tmp_path):
    code = factor(f"""
        workers = [pid for pid in os.listdir("/proc") if pid.isdigit() and parent_of(pid) == PARENT]
        if os.getpid() != PARENT and (node, step) == (4, 3) and len(workers) > {2 if left == 2 else 0}:
            os.kill(os.getpid(), 9)
        return node / 7""", PARENT_OF)
    conf = {"algorithm": {"fedavg": {"clients_per_round": 6, "overcommit": 1, "local_steps": 2}}, "rounds": 4}
    (alone, _), (pooled, said) = (outcome(tmp_path / str(pool), Way(code, None, conf), pool) for pool in (None, 3))
    assert pooled == alone and "killed" in said and f"with {left}" in said


PARENT_OF = """
PARENT = os.getpid()
def parent_of(pid):
    try:
        return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
    except OSError:
        return 0
"""
