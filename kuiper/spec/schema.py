"""All keys of a spec as tables of `Key`, and the names that other packages need to validate one.

Top-level keys are declared in `job.Spec`, and the values of job_conf in `job_conf.JobConf`. This module declares the
blocks that have a reader of their own: host entries, `study` and `launcher`.
"""

from dataclasses import replace

from kuiper import registry
from kuiper.registry import nearest
from kuiper.spec.job import Spec
from kuiper.spec.job_conf import LENGTHS, TRACKERS, VALUES
from kuiper.spec.key import IDENTIFIER, PATH, WORD, Key, keys_of
from kuiper.spec.problems import InvalidSpec, Problem
from kuiper.spec.validation import check, expects, seconds, shown

__all__ = [
    "IDENTIFIER", "LENGTHS", "TRACKERS", "VALUES", "InvalidSpec", "Key", "Problem", "check", "expects", "nearest",
    "seconds", "shown",
]  # fmt: skip

SPEC = keys_of(Spec)
AUTH, ENVIRONMENT, LIMITS, ON_FAILURE = (SPEC[name].keys for name in ("auth", "environment", "limits", "on_failure"))
RECOVER = SPEC["recover"].keys
SETTINGS = {
    f"{name}.{inner}" if inner else name: replace(each, identity=each.identity and key.identity)
    for name, key in SPEC.items()
    for inner, each in (key.keys or {"": key}).items()
}
"""The top-level keys, with each block replaced by its dotted keys: `exp_path`, `limits.grace`."""
STUDY: dict[str, Key] = {
    "methods": Key("mapping", "{NAME: {KEY: value}}: named methods, which form the axis `method`", default={}),
    "grid": Key("mapping", "{KEY: [values]} for any keys of job_conf: one job per combination", default={}),
    "together": Key("list", "{KEY: [values], KEY: [values]}: lists that are zipped into one axis", default=[]),
    "exclude": Key("list", "{KEY: value, KEY: value}: combinations to leave out", default=[]),
    "tune": Key(
        "mapping", "select the best value of a hyperparameter per method: over, by, worst_over, tune_on", default={}
    ),
    "search": Key(
        "mapping",
        "tune several keys per method over ranges: space, trials, seed, race, by, worst_over",
        default={},
    ),
    "parallel": Key(
        "int",
        "concurrent jobs per host; empty: as many simulations as cores and measured memory allow, or one real job",
        low=1,
        high=1024,
    ),
    "on_workers": Key(
        "bool",
        "run each job as a simulation on a host of worker_ips; `parallel` then counts per listed process",
        default=False,
    ),
}
TUNE: dict[str, Key] = {
    "over": Key("text", "study key to tune", required=True),
    "by": Key(
        "choice",
        "metric of the last evaluation that decides, such as validation_f1, f1 for the test set, or "
        "{validation_fid: min}; or time_to_target or bytes_to_target, with stop_at; "
        "empty: the primary metric on the validation set",
        null=True,
        shape="a metric's name, or {NAME: min}",
    ),
    "worst_over": Key(
        "text",
        "study key, such as attack, whose worst value counts in each seed; "
        "a value under which no candidate learns is ignored",
        null=True,
    ),
    "tune_on": Key("mapping", "{KEY: [values]} of the grid on which the values are ranked", null=True),
}
SEARCH: dict[str, Key] = {
    "space": Key(
        "mapping",
        "{KEY: range} for keys of job_conf; a range is a list of values, or {log: [low, high]}, "
        "{uniform: [low, high]} or {int: [low, high]}",
        required=True,
    ),
    "trials": Key("int", "candidates that each method tries", default=16, low=1, high=10_000),
    "seed": Key("int", "seed from which the candidates are drawn", default=1, low=0, high=2**32 - 1),
    "race": Key("bool", "give more seeds and attacks only to the candidates that can still win", default=False),
    "by": replace(
        TUNE["by"],
        doc="validation metric that decides, such as validation_f1 or {validation_fid: min}; "
        "or time_to_target or bytes_to_target, with stop_at; "
        "empty: the primary metric on the validation set",
    ),
    "worst_over": TUNE["worst_over"],
    "tune_on": Key(
        "mapping",
        "{KEY: [values]} of the grid on which candidates are ranked; the winners then run on the whole grid",
        null=True,
    ),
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
        "seconds",
        "time limit: 4h, 48:00:00 or 2-00:00:00; empty: the partition's default; "
        "`recover` or `checkpoint_interval` requeues the job",
        low=120,
    ),
    "cpus": Key(
        "int",
        "cores per process, also used for evaluation; empty: threads plus loader_workers",
        low=1,
        high=4096,
    ),
    "gpus": Key(
        "int",
        "GPUs per worker process or simulation, with an optional type as in a100:1; "
        "servers get one only with transport collective; script.gpus asks for more",
        low=0,
        high=1,
        default=0,
    ),
    "pack": Key(
        "int",
        "run a study's simulations in at most this many Slurm jobs of `cpus` cores each; empty: one Slurm job each",
        low=1,
        high=1024,
    ),
    "share_gpu": Key(
        "bool", "let the server or observer use a worker's GPU; empty: like false, but prints a note", null=True
    ),
    "memory": Key(
        "text",
        "memory on each node, such as 16G; empty: the partition's default",
        pattern=r"\d+[KMGT]?",
        shape="a number and K, M, G or T",
    ),
    "extra": Key(
        "list",
        "additional sbatch options",
        items="text",
        default=[],
        pattern=r"--?[a-zA-Z][^\x00-\x1f]*",
        shape="options",
    ),
}
TYPED_GPU = Key("text", SLURM["gpus"].doc, default=0, pattern=r"[\w.+-]+:1", shape="0, 1 or TYPE:1")
"""The form of launcher.slurm.gpus that names a type."""
HOST = r"[A-Za-z0-9_]([A-Za-z0-9._-]*[A-Za-z0-9_])?|[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*(%[A-Za-z0-9._-]+)?"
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

EVERY_JOB = ("algorithm", "attack", "model", "dataset", "task", "partition", "optimizer", "schedule", "devices")
"""Groups of every job. Any other is built only for an algorithm whose `_uses_` names it."""
FOLDERS = tuple(sorted(["recipe", *(path.name for path in registry.GROUPS.iterdir() if path.is_dir())]))
"""Folders of choices. `pre_aggregator` has one although it is a value: a list of choices. Recipes are examples."""
GROUPS = (*EVERY_JOB, *(name for name in FOLDERS if name not in (*EVERY_JOB, *VALUES)))
