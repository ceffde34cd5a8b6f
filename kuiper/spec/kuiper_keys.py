"""Our names for the keys of Kuiper's own conf.yml, as data: those of Oort, and where they differ, of FedScale.

A key that is in no table here means the same in both, or is not known in either.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class KuiperKey:
    """One key of theirs.

    Attributes:
        to: ours: a top-level key or one of job_conf, dotted for a parameter of a group; "": it changes nothing here.
        values: theirs -> ours. A mapping stands for other settings, {our key: value}. For a choice, what is not among
            them must be the name of one here.
        only: the values that it can have here; empty: any.
        of: the choices that it is a parameter of; empty: whatever is chosen. With another one it has no effect.
        file_of: the choice of the group `to` that reads the file which it names.
        implies: (group, choice) that a file with this key chooses, unless it names another.
        says: what else the user should know; where `to` is empty, why it changes nothing.
        remedy: what to do where it has no meaning here (`to` and `says` are empty), or about a value that is not known.
    """

    to: str = ""
    values: Mapping[Any, Any] = field(default_factory=dict)
    only: tuple[Any, ...] = ()
    of: tuple[str, ...] = ()
    file_of: str = ""
    implies: tuple[str, str] | None = None
    says: str = ""
    remedy: str = ""


@dataclass(frozen=True)
class Dialect:
    """One of the two programs whose files are read.

    Attributes:
        name: as it is told.
        keys: theirs -> ours.
        defaults: values and choices where a file says nothing, in our keys.
        parameters: the same for the parameters of a choice, by its name.
        min_rate: least learning rate.
    """

    name: str
    keys: Mapping[str, KuiperKey]
    defaults: Mapping[str, Any]
    parameters: Mapping[str, Mapping[str, Any]]
    min_rate: float


GUIDED = ("oort", "kuiper", "fedscale")
YOGI = ("fedyogi", "fedyogi_oort", "fedyogi_fedscale")
YES, NO = (True, "True"), (False, "False")


def _guided(parameter: str) -> KuiperKey:
    return KuiperKey(f"selector.{parameter}", of=GUIDED)


def _yogi(parameter: str, **values: Any) -> KuiperKey:
    return KuiperKey(f"server_optimizer.{parameter}", of=YOGI, **values)


def _no_effect(why: str) -> KuiperKey:
    return KuiperKey(says=why)


_COHORT = KuiperKey("algorithm.clients_per_round")
_MAP = KuiperKey("partition", {".": {"partition": "natural"}}, file_of="client_map")
_DEVICES = KuiperKey("devices", file_of="trace")
_AVAILABILITY = KuiperKey("availability", file_of="trace")
_NO_CONTAINER = "remove it: processes run on the hosts themselves; `worker_ips` says how many, `data_dir` where data is"

OORT_KEYS: dict[str, KuiperKey] = {
    "job_name": KuiperKey("job_name"),
    "log_path": KuiperKey("log_path", says=", on this machine; `collect` brings what hosts have below exp_path"),
    "total_worker": _COHORT,
    "num_participants": _COHORT,
    "data_set": KuiperKey(
        "dataset",
        {"Mnist": "mnist", "openImg": "openimage", "blog": "user_texts", "reddit": "user_texts",
         "stackoverflow": "user_texts", "speech": "google_speech"},
        remedy="for images of your own write `data_set: image_folder`, "
        "and have train/<class>/ and test/<class>/ in data_dir",
    ),
    "data_dir": KuiperKey("dataset.root"),
    "data_mapfile": _MAP,
    "data_map_file": _MAP,
    "client_path": _DEVICES,
    "device_conf_file": _DEVICES,
    "user_trace": _AVAILABILITY,
    "device_avail_file": _AVAILABILITY,
    "filter_less": KuiperKey("partition.min_samples", {0: 1}, of=("client_map", "natural")),
    "filter_more": KuiperKey("partition.max_samples", of=("client_map", "natural")),
    "sequential": KuiperKey(
        "partition",
        {0: {}, 1: "class_ratios", 2: "zipf", 3: {}, "0": {}, "1": "class_ratios", "2": "zipf", "3": {}},
        remedy="write 0 (equal), 1 (random class ratios), 2 (Zipf) or 3 (equal)",
    ),
    "zipf_alpha": KuiperKey("partition.exponent", of=("zipf",)),
    "filter_class": KuiperKey(
        only=(0, "0"), remedy="write 0, and `partition: {shards: ...}` or `dirichlet` for clients with few classes"
    ),
    "task": KuiperKey(
        "task",
        {"cv": "classification", "text_clf": "classification", "speech": "speech", "voice": "speech",
         "nlp": "language", "tag": "tagging", "tag-one-sample": "tagging"},
        remedy="reinforcement learning (rl) is not there",
    ),
    "model": KuiperKey(
        "model",
        {"lr": "softmax"},
        remedy="a classifier of torchvision by its name is fine, too",
    ),
    "gradient_policy": KuiperKey(
        "algorithm",
        {"": {}, "fed-avg": {}, "yogi": {"server_optimizer": "fedyogi_oort"},
         "fed-yogi": {"server_optimizer": "fedyogi_fedscale"}, "prox": "fedprox", "fed-prox": "fedprox",
         "q-fedavg": "qfedavg"},
    ),
    "proxy_avg": KuiperKey(
        "algorithm", dict.fromkeys(YES, "fedprox") | {no: {} for no in NO}, remedy="write True or False"
    ),
    "proxy_mu": KuiperKey("algorithm.proximal_mu", of=("fedprox",)),
    "yogi_eta": _yogi("lr"),
    "yogi_tau": _yogi("tau"),
    "yogi_beta": _yogi("beta2", says=", as in Oort that of the second moment"),
    "yogi_beta2": _yogi("beta1", values={-1: 0.0}, says=", as in Oort that of the momentum"),
    "is_even_avg": KuiperKey("algorithm.weighting", dict.fromkeys(YES, "uniform") | dict.fromkeys(NO, "samples")),
    "sample_mode": KuiperKey("selector"),
    "round_penalty": _guided("alpha"),
    **{name: _guided(name) for name in (
        "round_threshold", "pacer_delta", "pacer_step", "exploration_factor", "exploration_decay", "exploration_min",
        "clip_bound", "cut_off_util", "sample_window", "blacklist_rounds", "blacklist_max_len",
    )},
    "noise_factor": _guided("noise"),
    "loss_decay": _no_effect("a client's utility is that of its last first pass"),
    "exploration_alpha": _no_effect("the original selector uses it only in a log message"),
    "num_classes": _no_effect("the dataset determines the number of classes"),
    "input_shape": _no_effect("the dataset determines the shape of a sample"),
    "vocab_token_size": KuiperKey("dataset.words", of=("stackoverflow_tags",)),
    "vocab_tag_size": KuiperKey("dataset.tags", of=("stackoverflow_tags",)),
    "overwrite_cache": _no_effect("cached data is rebuilt when its files change"),
    "capacity_bin": _no_effect("clients are assigned to processes by what they have to do"),
    "resampling_interval": KuiperKey(only=(1,), says="every round selects", remedy="write 1: every round selects"),
    "fixed_clients": KuiperKey(only=NO, says="every round selects", remedy="write False: every round selects"),
    "malicious_clients": KuiperKey(
        "num_byzantine", says=" clients with labels that are permuted", remedy="write the part of the clients, as 0.1"
    ),
    "epochs": KuiperKey("rounds"),
    "rounds": KuiperKey("rounds"),
    "upload_epoch": KuiperKey("algorithm.local_steps"),
    "local_steps": KuiperKey("algorithm.local_steps"),
    "overcommit": KuiperKey("algorithm.overcommit"),
    "overcommitment": KuiperKey("algorithm.overcommit"),
    "learning_rate": KuiperKey("optimizer.lr"),
    "weight_decay": KuiperKey("optimizer.weight_decay"),
    "adam_epsilon": KuiperKey("optimizer.eps", of=("adam", "adamw")),
    "block_size": KuiperKey("dataset.length", of=("user_texts",)),
    "mlm_probability": KuiperKey("dataset.masked", of=("user_texts",)),
    "malicious_factor": _no_effect("FedScale's standard executor ignores it too; `malicious_clients` adds attackers"),
    "decay_factor": KuiperKey("schedule.factor", of=("step",)),
    "decay_epoch": KuiperKey("schedule.every", of=("step",)),
    "decay_round": KuiperKey("schedule.every", of=("step",)),
    "min_learning_rate": KuiperKey("schedule.floor", of=("step",)),
    "sample_seed": KuiperKey("seed"),
    "to_device": KuiperKey("worker_ips", only=("cpu", "cuda"), remedy="write cpu, or cuda"),
    "use_cuda": KuiperKey("worker_ips", only=(*YES, *NO), remedy="write True or False"),
    "clock_factor": _no_effect(
        "times follow FedScale's formula; `devices: {trace: {variant: oort, clock_factor: ...}}` is Oort's"
    ),
    "model_size": _no_effect("a transfer takes as long as the model's own bytes"),
    "num_loaders": _no_effect("kuiper chooses how many threads load data"),
    "test_bsz": _no_effect("`eval_batch_size` sets the size of test batches"),
    "test_ratio": _no_effect("the whole test set is scored"),
    "ps_port": _no_effect("the server takes any free port; for certain ones write `ports: 29500-29510`"),
    "manager_port": _no_effect("there is one port, the server's; see `ports`"),
    "backend": _no_effect("rows travel over kuiper's own mesh; see `transport`"),
    "save_checkpoint": _no_effect("`checkpoint_interval: ...` writes checkpoints"),
    "model_zoo": _no_effect("models are kuiper's own or torchvision's"),
    "output_dir": _no_effect("`log_path` says where runs are kept"),
    "skip_partition": _no_effect("partitions take no time"),
    "heterogeneity": _no_effect("`devices` says how clients differ"),
    "wandb_token": _no_effect("keep it out of files: export WANDB_API_KEY, and write `secrets: [WANDB_API_KEY]`"),
    "executor_entry": _no_effect("every process runs kuiper's own code"),
    "aggregator_entry": _no_effect("every process runs kuiper's own code"),
    "redis_conf": _no_effect("processes talk to each other over kuiper's own mesh"),
    "engine": KuiperKey(
        only=("pytorch", "torch"), says="what kuiper does anyway", remedy="write pytorch: TensorFlow is not there"
    ),
    "experiment_mode": KuiperKey(
        only=("simulation",), says="what kuiper does anyway", remedy="write simulation: there are no mobile clients"
    ),
    "use_container": KuiperKey(only=(*NO, "default", ""), says="what kuiper does anyway", remedy=_NO_CONTAINER),
    "container_network": KuiperKey(remedy=_NO_CONTAINER),
    "data_path": KuiperKey(remedy=_NO_CONTAINER),
    "num_executors": KuiperKey(remedy=_NO_CONTAINER),
}  # fmt: skip
TOP = (
    "ps_port",
    "executor_entry",
    "aggregator_entry",
    "redis_conf",
    "use_container",
    "container_network",
    "data_path",
    "num_executors",
)
"""Those of them that their files have at the top level."""
TAGS = {"stackoverflow": "stackoverflow_tags", "lr": "bag_of_words"}
"""Names of data sets and models that mean something else in a file whose task is to find tags."""

OORT = Dialect(
    "Kuiper",
    OORT_KEYS,
    {
        "algorithm": "fedavg",
        "dataset": "cifar10",
        "selector": "random",
        "optimizer": "sgd",
        "schedule": "step",
        "batch_size": 30,
        "eval_interval": 5,
        "clock": "virtual",
        "seed": 233,
    },
    {
        "fedavg": {"local_steps": 20, "overcommit": 1.1, "weighting": "uniform"},
        "fedprox": {"local_steps": 20, "overcommit": 1.1, "weighting": "uniform"},
        "qfedavg": {"overcommit": 1.3},
        "sgd": {"lr": 0.04, "momentum": 0.9, "weight_decay": 5e-4},
        "step": {"every": 5, "factor": 0.95, "ahead": 1},
        "client_map": {"min_samples": 32, "max_samples": 100_000},
        "user_texts": {"masked": 0.1},
        "zipf": {"exponent": 5.0},
    },
    1e-4,
)
"""Oort, and Kuiper, which is the same under another name."""

_ONLY_OORTS = "yogi_beta", "yogi_beta2", "gradient_policy", "noise_factor", "clock_factor", "sample_mode"
_FEDBUFF, _PRIVATE = ("algorithm", "fedbuff"), ("local_dp", "gaussian")
FEDSCALE = Dialect(
    "FedScale",
    {
        **{name: key for name, key in OORT_KEYS.items() if name not in _ONLY_OORTS},
        "max_concurrency": KuiperKey("algorithm.concurrency", implies=_FEDBUFF),
        "max_staleness": KuiperKey("algorithm.max_staleness", implies=_FEDBUFF),
        "async_buffer": KuiperKey("algorithm.buffer", implies=_FEDBUFF),
        "sample_mode": KuiperKey("selector", {"oort": "fedscale", "kuiper": "fedscale"}),
        "gradient_policy": KuiperKey(
            "algorithm",
            {"": {}, "fed-avg": {}, "fed-yogi": {"server_optimizer": "fedyogi_fedscale"}, "fed-prox": "fedprox",
             "q-fedavg": "qfedavg"},
            remedy="write `fed-yogi` for Yogi: FedScale itself averages where it does not know the word",
        ),
        "qfed_q": KuiperKey("algorithm.q", of=("qfedavg",)),
        "yogi_beta": _yogi("beta1"),
        "yogi_beta2": _yogi("beta2"),
        "noise_factor": KuiperKey("local_dp.noise", implies=_PRIVATE),
        "clip_threshold": KuiperKey("local_dp.clip", implies=_PRIVATE),
        "clock_factor": KuiperKey("devices.clock_factor", of=("trace",)),
    },
    {**OORT.defaults, "batch_size": 30},
    {
        **OORT.parameters,
        "fedavg": {"local_steps": 20, "overcommit": 1.3, "weighting": "uniform"},
        "fedprox": {"local_steps": 20, "overcommit": 1.3, "weighting": "uniform"},
        "sgd": {"lr": 0.05, "momentum": 0.9, "weight_decay": 5e-4},
        "step": {"every": 10, "factor": 0.98, "ahead": 1},
        "user_texts": {"masked": 0.15},
        "client_map": {"min_samples": 32},
        "fedbuff": {"concurrency": 10, "max_staleness": 5},
        "gaussian": {"noise": 0.1, "clip": 3.0},
    },
    5e-5,
)  # fmt: skip
FEDSCALES_WORDS = {
    "num_participants", "rounds", "data_map_file", "device_conf_file", "device_avail_file", "overcommitment",
    "executor_entry", "aggregator_entry",
}  # fmt: skip
"""Keys that only FedScale's files have. Others are Oort's."""

TORCHVISION = (
    "alexnet", "convnext", "densenet", "efficientnet", "googlenet", "inception", "maxvit", "mnasnet", "mobilenet",
    "regnet", "resnet", "resnext", "shufflenet", "squeezenet", "swin", "vgg", "vit", "wide_resnet",
)  # fmt: skip
"""How names of torchvision's classifiers begin."""
