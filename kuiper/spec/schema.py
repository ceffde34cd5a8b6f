"""Schema of a job spec: its keys, their types and bounds, as data; and problems with it.

The defaults of the values of job_conf are in groups/config.yaml, with Hydra's other defaults.
"""

from __future__ import annotations

import difflib
import math
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from kuiper import registry
from kuiper.errors import SpecError
from kuiper.spec import slips


@dataclass(frozen=True)
class Problem:
    """One thing wrong with a spec.

    Attributes:
        location: "conf.yml:12", or the option it came from.
        key: path of the key, "job_conf.seed"; "" when it concerns the whole file.
        message: what is wrong: the value and the bound that it breaks.
        remedy: what to do about it.
    """

    location: str
    key: str
    message: str
    remedy: str

    @property
    def fault(self) -> str:
        """All of it but the remedy."""
        return " ".join(filter(None, (f"{self.location}:", self.key, self.message)))

    def __str__(self) -> str:
        return f"{self.fault}\n  -> {self.remedy}"


class InvalidSpec(SpecError):
    """Everything that is wrong with a spec, in the order of its lines."""

    def __init__(self, problems: Iterable[Problem]) -> None:
        self.problems = sorted(dict.fromkeys(problems), key=lambda problem: _line(problem.location))
        remedies = dict.fromkeys(problem.remedy for problem in self.problems)
        super().__init__("\n".join(problem.fault for problem in self.problems), "\n".join(remedies))

    def __str__(self) -> str:
        return "\n\n".join(str(problem) for problem in self.problems)


def _line(location: str) -> tuple[int, int]:
    """Lines of the spec first and in order; options and other files after them."""
    found = re.search(r":(\d+)\Z", location)
    return (0, int(found[1])) if found else (1, 0)


@dataclass(frozen=True)
class Key:
    """Type and bounds of one key.

    Attributes:
        kind: int, float, bool, text, list, mapping, seconds, bytes, choice (of a group), or any (a scalar).
        doc: one line for the user.
        default: of a top-level key (the values' own are in groups/config.yaml).
        low, high: inclusive bounds; of each item when kind is list.
        above: exclusive lower bound.
        choices: the only texts allowed.
        also: what other libraries call a choice, as `registry.plain` leaves it: the choice.
        literals: texts allowed beside values of `kind`.
        null: whether it may be left empty.
        items: kind of a list's items; empty: not checked here.
        pattern, shape: of a text: a regular expression, and what it means in words.
        required: whether it must be there.
        several: whether a list of values stands for a job with each.
    """

    kind: str
    doc: str = ""
    default: Any = None
    low: float | None = None
    high: float | None = None
    above: float | None = None
    choices: tuple[str, ...] = ()
    also: Mapping[str, str] = field(default_factory=dict)
    literals: tuple[str, ...] = ()
    null: bool = False
    items: str = ""
    pattern: str = ""
    shape: str = ""
    required: bool = False
    several: bool = False


JOB_NAME = Key(
    "text",
    "job name; names the run directory and is the JOB argument of commands",
    required=True,
    pattern=r"(?!.*\.\.)[A-Za-z0-9][A-Za-z0-9._-]{0,99}",
    shape="1 to 100 letters, digits, '.', '_' or '-', beginning with a letter or digit, without '..'",
)
HOST = r"[A-Za-z0-9_]([A-Za-z0-9._-]*[A-Za-z0-9_])?|[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*(%[A-Za-z0-9._-]+)?"
IDENTIFIER = r"[A-Za-z_][A-Za-z0-9_]*"
WORD = r"[^\s\x00-\x1f]+"
PATH = r"(?:[^\x00-\x1f\x7f$]|\$(?:HOME|USER)\b|\$\{(?:HOME|USER)\}|\$(?![A-Za-z_{]))+"
A_PATH = "text without control characters; of variables, only $HOME and $USER"

SPEC: dict[str, Key] = {
    "job_name": JOB_NAME,
    "ps_ip": Key(
        "list",
        "host of the server (the observer in a peer-to-peer job); a list for several servers",
        default=[],
    ),
    "worker_ips": Key("list", "worker hosts: host:n, host:[a,b] or a mapping", default=[]),
    "launcher": Key(
        "mapping",
        "batch scheduler, {slurm: {...}} or a custom one; replaces ps_ip and worker_ips",
        default={},
    ),
    "exp_path": Key("text", "folder for code and runs on remote hosts", default="~/kuiper", pattern=PATH, shape=A_PATH),
    "log_path": Key("text", "folder for run directories on this machine", default="logs", pattern=PATH, shape=A_PATH),
    "auth": Key("mapping", "ssh_user and ssh_private_key", default={}),
    "setup_commands": Key("list", "shell commands to run before Python starts", default=[], items="text"),
    "environment": Key(
        "mapping",
        "auto, or a mapping of options: build a virtual environment on each host; none: never use one",
        literals=("auto", "none"),
    ),
    "requirements": Key(
        "list",
        "additional packages for that environment: pip requirements, or requirements files (*.txt)",
        default=[],
        items="text",
    ),
    "data": Key("list", "folders or files to copy to the hosts", default=[], items="text", pattern=PATH, shape="paths"),
    "secrets": Key(
        "list",
        "environment variables to pass from your shell to the processes",
        default=[],
        items="text",
        pattern=IDENTIFIER,
        shape="names of environment variables, never their values",
    ),
    "limits": Key("mapping", "duration and grace", default={}),
    "on_failure": Key(
        "mapping", "{tolerate: n processes, retry: n times}, or stop_all", default={}, literals=("stop_all",)
    ),
    "allow": Key(
        "list",
        "additional modules that _target_ may refer to",
        default=[],
        items="text",
        pattern=rf"{IDENTIFIER}(\.{IDENTIFIER})*\.?",
        shape="module names such as mypackage.rules",
    ),
    "mode": Key(
        "text",
        "cluster runs real processes; simulate runs all nodes in one process",
        default="cluster",
        choices=("cluster", "simulate"),
    ),
    "study": Key("mapping", "parameter sweep: one job per combination of values", default={}),
    "job_conf": Key("mapping", "the experiment: groups and values", required=True),
}
ENVIRONMENT: dict[str, Key] = {
    "torch": Key(
        "text",
        "build of PyTorch; auto: by each host's NVIDIA driver and GPUs; default: that of the package index",
        default="auto",
        pattern=r"auto|default|cpu|cu\d{3}",
        shape="auto, default, cpu, or a CUDA build such as cu126",
    ),
    "torch_index": Key(
        "text",
        "mirror of PyTorch's package index, with one folder per build; empty: PyTorch's own",
        null=True,
        pattern=rf"(https?|file)://{WORD}",
        shape="a URL",
    ),
    "download": Key(
        "text",
        "machine that downloads packages; auto: the host, or the submitter if the host has no access",
        default="auto",
        choices=("auto", "host", "submitter"),
    ),
}
STUDY: dict[str, Key] = {
    "grid": Key("mapping", "{KEY: [values]} for any keys of job_conf: one job per combination", default={}),
    "together": Key("list", "{KEY: [values], KEY: [values]}: lists that are zipped into one axis", default=[]),
    "exclude": Key("list", "{KEY: value, KEY: value}: combinations to leave out", default=[]),
    "tune": Key("mapping", "select the best value of a hyperparameter per method: over, by, worst_over", default={}),
    "parallel": Key(
        "int", "concurrent jobs per host; empty: one simulation per core, or one real job", low=1, high=1024
    ),
    "on_workers": Key(
        "bool",
        "run each job as a simulation on a host of worker_ips, `parallel` at a time per listed process",
        default=False,
    ),
}
TUNE: dict[str, Key] = {
    "over": Key("text", "study key to tune", required=True),
    "by": Key(
        "choice",
        "metric of the last evaluation that decides, such as validation_f1, f1 for the test set, or "
        "{validation_fid: min}; with a primary_metric, the default is that metric on the validation set",
        default="validation_top_1",
        shape="a metric's name, or {NAME: min}",
    ),
    "worst_over": Key("text", "study key over which to take the worst case, such as attack", null=True),
}
NODES: dict[str, Key] = {
    "workers": Key("int", "number of worker processes", low=1, high=4096, default=1),
    "servers": Key("int", "number of server processes", low=1, high=64, default=1),
    "login": Key(
        "choice",
        "login node to reach over ssh; empty: run the scheduler's commands on this machine",
        null=True,
        shape="a host, or a mapping as in worker_ips",
    ),
}
SLURM: dict[str, Key] = {
    **NODES,
    "partition": Key("text", "partition; empty: the cluster's default", pattern=WORD, shape="a word"),
    "account": Key("text", "account to charge", pattern=WORD, shape="a word"),
    "qos": Key("text", "quality of service", pattern=WORD, shape="a word"),
    "constraint": Key("text", "features that nodes must have", pattern=WORD, shape="a word"),
    "time": Key(
        "seconds", "time limit: 4h, 48:00:00 or 2-00:00:00; a job with checkpoints is requeued and continues", low=120
    ),
    "cpus": Key("int", "cores per process; empty: the value of threads", low=1, high=4096),
    "gpus": Key(
        "int",
        "GPUs per worker process or simulation; servers get none, except with transport collective",
        low=0,
        high=1,
        default=0,
    ),
    "memory": Key("text", "memory on each node, such as 16G", pattern=r"\d+[KMGT]?", shape="a number and K, M, G or T"),
    "extra": Key(
        "list",
        "additional sbatch options",
        items="text",
        default=[],
        pattern=r"--?[a-zA-Z][^\x00-\x1f]*",
        shape="options",
    ),
}
AUTH: dict[str, Key] = {
    "ssh_user": Key("text", "user on the hosts"),
    "ssh_private_key": Key("text", "path of the private key on this machine", pattern=rf"({PATH})?", shape=A_PATH),
}
LIMITS: dict[str, Key] = {
    "duration": Key("seconds", "stop the run after this time", above=0, null=True),
    "grace": Key("seconds", "time between asking a process to end and killing it", default=30.0, low=0),
}
ON_FAILURE: dict[str, Key] = {
    "tolerate": Key(
        "int",
        "worker processes that may be down at once; empty: any that leave n - f nodes (gossip: all but one)",
        low=0,
    ),
    "retry": Key(
        "int",
        "maximum restarts of each failed process; some algorithms roll back to a checkpoint",
        low=0,
        high=1000,
        default=0,
    ),
}
WORKER: dict[str, Key] = {
    "host": Key("text", "name or address of the host", required=True, pattern=HOST, shape="a host name or address"),
    "processes": Key("int", "number of processes", low=1, high=4096),
    "gpus": Key(
        "list",
        "GPU indices within CUDA_VISIBLE_DEVICES, assigned to the processes round-robin",
        items="int",
        low=0,
        high=63,
        default=[],
    ),
    "port": Key("int", "port of sshd", low=1, high=65535),
    "python": Key(
        "text",
        "Python interpreter on that host",
        pattern=rf"(?=/|~/|\$HOME/|\$\{{HOME\}}/){PATH}",
        shape="an absolute path; `~`, $HOME and $USER are that host's",
    ),
}

LOSSES_ELSEWHERE = {
    "ce": "cross_entropy",
    "crossentropyloss": "cross_entropy",
    "nllloss": "nll",
    "mseloss": "mse",
    "l2": "mse",
    "meansquarederror": "mse",
    "bceloss": "bce",
    "bcewithlogits": "bce",
    "bcewithlogitsloss": "bce",
    "binarycrossentropy": "bce",
}
"""Names of losses in PyTorch and elsewhere, without case and punctuation."""
TRACKERS = ("wandb", "tensorboard")
SCORES = ("per_class", "confusion", "nodes", "client_models")

VALUES: dict[str, Key] = {
    "seed": Key("int", "random seed; a list runs one job per seed", low=0, high=2**63 - 1, several=True),
    "num_workers": Key("int", "number of workers, peers or clients", low=1, high=10_000_000, required=True),
    "num_byzantine": Key("int", "number of Byzantine workers", low=0),
    "f": Key("int", "Byzantine workers that the aggregator must tolerate; empty: num_byzantine", low=0, null=True),
    "byzantine": Key("list", "node ids of the Byzantine workers; empty: random", items="int", low=0, null=True),
    "byzantine_timing": Key(
        "text",
        "simulated arrival of Byzantine messages: first (before all honest ones) or device (by device profile); "
        "empty: device for attack none, for attacks on data and in fedbuff, otherwise first",
        null=True,
        choices=("first", "device"),
    ),
    "num_servers": Key("int", "number of servers; their node ids start at num_workers", low=1, high=10_000, null=True),
    "num_byzantine_servers": Key("int", "number of Byzantine servers", low=0),
    "f_servers": Key(
        "int",
        "Byzantine servers that the model aggregator must tolerate; empty: num_byzantine_servers",
        low=0,
        null=True,
    ),
    "byzantine_servers": Key("list", "node ids of the Byzantine servers; empty: random", items="int", low=0, null=True),
    "server_attack": Key("choice", "attack of the Byzantine servers on the models that they send", null=True),
    "quorum": Key(
        "int", "gradients to wait for per step: a number, or n-f; empty: all", low=1, literals=("n-f",), null=True
    ),
    "pre_aggregator": Key("list", "pre-aggregators such as nnm, applied in order before the aggregator"),
    "deadline": Key("seconds", "maximum wait for gradients or updates per step", above=0, null=True),
    "on_nan": Key(
        "text",
        "action when a node's loss or update is NaN or infinite; empty: pass the update to the aggregator",
        null=True,
        choices=("stop", "drop"),
    ),
    "on_divergence": Key(
        "text",
        "action when the run diverges: go_on marks it and continues, stop ends it as FAILED",
        choices=("go_on", "stop"),
    ),
    "steps": Key("int", "length of the run in steps", low=1, null=True),
    "epochs": Key("float", "length of the run in passes over the training set", above=0, null=True),
    "rounds": Key("int", "length of a federated run in rounds", low=1, null=True),
    "scores": Key(
        "list",
        "extra evaluation metrics: per-class accuracy, the confusion matrix, the spread over nodes, "
        "each client's personal model on the whole test set",
        items="text",
        pattern="|".join(SCORES),
        shape=" or ".join(SCORES),
    ),
    "eval_interval": Key("int", "steps or rounds between evaluations", low=1),
    "eval_at_time": Key(
        "list",
        "time budgets on the job's clock; the last step within each is evaluated too",
        items="seconds",
        low=0,
        null=True,
    ),
    "eval_at_bytes": Key(
        "list", "traffic budgets; the last step within each is evaluated too", items="bytes", null=True
    ),
    "checkpoint_interval": Key(
        "int", "steps or rounds between checkpoints, from which `resume` continues", low=1, null=True
    ),
    "batch_size": Key("int", "samples per node and step", low=1, high=10_000_000),
    "grad_accumulation": Key("int", "batches whose gradients a node averages in each step", low=1, high=100_000),
    "clip_grad_norm": Key(
        "float", "largest norm of the gradient that the optimizer steps on; empty: no clipping", above=0, null=True
    ),
    "eval_batch_size": Key(
        "int",
        "samples per forward pass in evaluation; empty: 1000, fewer for large samples, batch_size if pretrained",
        low=1,
        null=True,
    ),
    "validation": Key("float", "fraction of the training set to hold out for validation", low=0, high=0.99),
    "client_holdout": Key(
        "float", "fraction of each client's samples that it is scored on and does not train on", low=0, high=0.99
    ),
    "scored_clients": Key("int", "most clients that are scored on their own samples, drawn by seed", low=1),
    "fine_tune_steps": Key("int", "steps on a client's training samples before it is scored, on a copy", low=0),
    "fine_tune_lr": Key("float", "learning rate of these steps; empty: the optimizer's", above=0, null=True),
    "client_state_memory": Key("bytes", "memory per process for the state of federated clients; the rest goes to disk"),
    "partition_among": Key(
        "text",
        "workers that share the training set; with honest, each Byzantine worker copies an honest worker's data",
        choices=("all", "honest"),
    ),
    "byzantine_data": Key(
        "text",
        "training data of each Byzantine worker: its shard of the partition, or all of the training set",
        choices=("shard", "all"),
    ),
    "client_dataset": Key("mapping", "function that loads one client's own data, as {_target_: ...}", null=True),
    "allow_different_data": Key("bool", "allow each process to load a different dataset"),
    "loss": Key(
        "text",
        "loss by name (nll takes log-probabilities), or your own as {_target_: ...}; empty: the task's default",
        null=True,
        choices=("cross_entropy", "nll", "mse", "bce"),
        also=LOSSES_ELSEWHERE,
    ),
    "train_step": Key(
        "text",
        "your own step (model, batch) as {_target_: ...}, or model_loss or lightning; empty: loss(model(x), y)",
        null=True,
        choices=("model_loss", "lightning"),
    ),
    "local_update": Key("mapping", "your own local training (model, batches) as {_target_: ...}", null=True),
    "self_check": Key("bool", "compare a job that uses your own objects with a plain PyTorch loop before it starts"),
    "evaluate": Key("mapping", "your own evaluation (model, batches) as {_target_: ...}", null=True),
    "metrics": Key("mapping", "your own metrics by name, each as {_target_: ...}", null=True),
    "primary_metric": Key(
        "choice",
        "metric that plots, status and targets use; empty: the task's",
        null=True,
        shape="a metric's name, or {NAME: min}",
    ),
    "buffers": Key(
        "text",
        "running statistics such as BatchNorm's: re-estimate at evaluation, aggregate with updates, or keep local",
        choices=("reestimate", "aggregate", "local"),
    ),
    "running_buffers": Key("list", "name patterns of buffers that the model updates only in some steps", items="text"),
    "unused_parameters": Key(
        "text",
        "parameters without a gradient in a step: skip them as torch.optim does, or step on a zero gradient; "
        "auto: skip if a trial step shows that the model may have any",
        choices=("auto", "skip", "zero"),
    ),
    "init_from": Key(
        "text",
        "initial weights: a local run directory, .safetensors file or torch.save state dict; empty: random",
        null=True,
        pattern=PATH,
        shape=A_PATH,
    ),
    "save_model": Key(
        "text",
        "model to save as ps/model.safetensors; empty: last for a single job, none in a study",
        null=True,
        choices=("last", "best", "none"),
    ),
    "precision": Key(
        "text",
        "dtype of the forward and backward pass; parameters and gradients stay float32",
        choices=("float32", "bfloat16"),
    ),
    "tf32": Key("bool", "on a GPU, use TF32 in float32 layers; empty: PyTorch's defaults", null=True),
    "cudnn_benchmark": Key("bool", "on a GPU, let cuDNN time its algorithms for each input shape and use the fastest"),
    "deterministic": Key("bool", "on a GPU, use only deterministic algorithms; an operation that has none fails"),
    "engine": Key(
        "text",
        "compute gradients one node at a time (sequential) or vectorised over nodes (batched); auto: by model",
        choices=("auto", "sequential", "batched"),
    ),
    "clock": Key(
        "text",
        "time base; auto: virtual in a simulation, wall-clock time otherwise",
        choices=("auto", "virtual", "wall"),
    ),
    "transport": Key(
        "text",
        "mesh (TCP with TLS), or collective (torch.distributed; needs trusted hosts and a full quorum)",
        choices=("mesh", "collective"),
    ),
    "row_dtype": Key(
        "text",
        "dtype of gradients, updates and peers' parameters on the network; models stay float32",
        choices=("float32", "bfloat16", "float16"),
    ),
    "security": Key("text", "encryption of the mesh; use none only on an isolated network", choices=("tls", "none")),
    "device": Key(
        "text",
        "device of every process; auto: a GPU if available; workers with explicit GPUs (host:[2,2]) use those",
        choices=("auto", "cpu", "cuda"),
    ),
    "threads": Key("int", "torch threads per process", low=1, high=1024),
    "loader_workers": Key(
        "int",
        "threads (image and audio files) or processes (torch Datasets) that prefetch batches; "
        "empty: up to 4 threads, no processes",
        low=0,
        high=256,
        null=True,
    ),
    "pool": Key(
        "int", "local processes that share the work of one simulation; empty: no pool", low=1, high=1024, null=True
    ),
    "join_timeout": Key("seconds", "maximum wait for a process that is still starting or restarting", above=0),
    "silence": Key(
        "seconds",
        "time without any traffic after which a host counts as lost",
        low=3,
        high=3600,
    ),
    "tracker": Key(
        "list",
        "experiment trackers beside metrics.jsonl; {wandb: {mode: online, project: NAME, entity: NAME}} uploads",
        items="text",
        literals=("none", *TRACKERS),
        pattern="none|" + "|".join(TRACKERS),
        shape=" or ".join(("none", *TRACKERS)),
    ),
    "ports": Key(
        "text",
        "range of ports for the server; empty: any free port",
        null=True,
        pattern=r"\d{1,5}-\d{1,5}",
        shape="a range such as '29600-29650'",
    ),
}
EVERY_JOB = ("algorithm", "attack", "model", "dataset", "task", "partition", "optimizer", "schedule", "devices")
"""Groups of every job. Any other is built only for an algorithm whose `_uses_` names it."""
FOLDERS = tuple(sorted(path.name for path in registry.GROUPS.iterdir() if path.is_dir()))
"""Folders of choices. Of pre_aggregator, which is a value, several can be chosen at once."""
GROUPS = (*EVERY_JOB, *(name for name in FOLDERS if name not in (*EVERY_JOB, *VALUES)))
LENGTHS = ("steps", "epochs", "rounds")
"""Keys of job_conf that say how long a job is, of which it has one."""

_NAMES = {
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "text": "text",
    "list": "a list",
    "mapping": "a mapping",
    "seconds": "a time such as 30s, 5m, 2h or 1d (a number alone: seconds)",
    "bytes": "a size such as 500kB, 15MB or 2GB (a number alone: bytes)",
    "any": "a number, a text, or true or false",
    "choice": "a name or {name: {parameter: value}}",
}
_MAX_SECONDS = 30 * 365 * 86400.0  # what clocks and certificates can be asked to add
_TOO_LARGE = {"int": 2.0**63, "float": 3.4e38}
"""Of a value's size: what NumPy's int64 and torch's float32 hold."""
_UNITS = {"": 1.0, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def nearest(word: str, known: Iterable[str], also: Mapping[str, str] | None = None) -> str:
    """Advice for an unknown word: what it is called here, the nearest known one, or all of them.

    Args:
        also: of `Key`.
    """
    if (here := (also or {}).get(registry.plain(str(word)))) is not None:
        return f"did you mean {here!r}?"
    known = list(map(str, known))
    other_case = [name for name in known if name.lower() == str(word).lower()]
    close = other_case or difflib.get_close_matches(str(word).lower(), known, n=1, cutoff=0.6)
    if close:
        return f"did you mean {close[0]!r}?"
    return f"known: {', '.join(known)}" if known else "none is known here"


def expects(key: Key) -> str:
    """Return what a key may hold, in words."""
    if key.kind == "list":
        if key.choices:
            return "a list of any of " + ", ".join(key.choices)
        each = f"a list, each item {_NAMES[key.items]}{_range(key)}" if key.items else "a list"
        return f"a list of {key.shape}" if key.shape else each
    if key.choices:
        return "one of " + ", ".join(map(str, key.choices))
    text = (key.shape or _NAMES[key.kind]) + (_range(key) if key.kind in ("int", "float") else "")
    if key.kind == "seconds":
        bounds = _range(key) + (" seconds" if key.high is not None else "")
        below = "" if key.high is not None else f"{' and' if bounds else ''} below 30 years"
        text = text.replace("a time", f"a time{bounds}{below},", 1)
    for literal in key.literals:
        text += f", or {literal}"
    return text + (", or empty" if key.null else "")


def _range(key: Key) -> str:
    """Return the bounds of a number behind its kind: " of at least 1"; "" without any."""
    if key.low is not None and key.high is not None:
        return f" from {key.low} to {key.high}"
    if key.low is not None:
        return f" of at least {key.low}"
    if key.above is not None:
        return f" above {key.above}"
    return f" of at most {key.high}" if key.high is not None else ""


def check(key: Key, value: Any) -> tuple[Any, str]:
    """The value in its own type, and "" or what is wrong with it ("is -1, and must be ...")."""
    checked, wrong = _check(key, value)
    if wrong:
        meant = slips.meant(key.kind, value, lambda other: not _check(key, other)[1])
        if key.several and not meant:
            each = replace(key, kind="list", items=key.kind)
            meant = slips.meant("list", value, lambda other: not _check(each, other)[1])
        wrong += meant
    return checked, wrong


def _check(key: Key, value: Any) -> tuple[Any, str]:
    if (value is None and key.null) or (isinstance(value, str) and value in key.literals):
        return value, ""
    wrong = f"is {shown(value)}, and must be {expects(key)}"
    if key.kind == "list" and key.items and isinstance(value, list):
        item = Key(key.items, low=key.low, high=key.high, choices=key.choices, pattern=key.pattern, shape=key.shape)
        checked = [_check(item, one) for one in value]
        bad = next((index for index, one in enumerate(checked) if one[1]), None)
        if bad is not None:
            return value, f"has an item that {checked[bad][1]} (item {bad}, counted from 0)"
        return [one[0] for one in checked], ""
    if isinstance(value, int | float) and _TOO_LARGE.get(key.kind, math.inf) <= abs(value) < math.inf:
        return value, f"is {shown(value)}, and must be below {_TOO_LARGE[key.kind]:.2g}"
    converted = _convert(key.kind, value)
    if converted is None or (key.choices and converted not in key.choices):
        return value, wrong
    if key.pattern and not re.fullmatch(key.pattern, converted):
        return value, wrong
    if key.kind in ("int", "float", "seconds"):
        low = (key.low is not None and converted < key.low) or (key.above is not None and converted <= key.above)
        if low or (key.high is not None and converted > key.high):
            return value, wrong
    return converted, ""


def shown(value: Any) -> str:
    """A value as it may stand in a message: short, and on one line."""
    if value is None:
        return "empty"
    text = repr(value)
    return text if len(text) <= 60 else text[:57] + "..."


def seconds(text: str) -> float | None:
    """'30s', '1.5h', '200ms' as seconds; None when it is no time."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?)\s*(ms|s|m|h|d|)", text.strip())
    return float(found[1]) * _UNITS[found[2]] if found else None


def _bytes(text: str) -> float | None:
    """Parse '500kB', '1.5 GB' or '64MiB' as bytes; return None for anything else."""
    found = re.fullmatch(r"(\d{1,18}(?:\.\d+)?)\s*(?:([kKMGT])(i?))?B", text.strip())
    if not found:
        return None
    power = " KMGT".index((found[2] or " ").upper())
    return float(round(float(found[1]) * (1024 if found[3] else 1000) ** power))


def _convert(kind: str, value: Any) -> Any:
    """The value as `kind`, or None when it is something else (a bool is no number here)."""
    number = isinstance(value, int | float) and not isinstance(value, bool) and abs(value) < math.inf
    match kind:
        case "int":
            return value if number and isinstance(value, int) else None
        case "float":
            return float(value) if number else None
        case "seconds":
            time = seconds(value) if isinstance(value, str) else value if number else None
            return None if time is None or time > _MAX_SECONDS else float(time)
        case "bytes":
            return _bytes(value) if isinstance(value, str) else float(value) if number and 0 <= value < 2**63 else None
        case "bool":
            return value if isinstance(value, bool) else None
        case "text":
            return value if isinstance(value, str) and "\x00" not in value else None
        case "list":
            return value if isinstance(value, list) else None
        case "mapping":
            return value if isinstance(value, dict) else None
        case "choice":
            return value if isinstance(value, dict | str) else None
    return value if number or isinstance(value, str | bool) else None
