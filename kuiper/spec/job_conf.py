"""Declarations of the plain values of `job_conf`. Its groups are the folders of `kuiper/config/groups`."""

from dataclasses import dataclass
from typing import Any, Literal

from kuiper.spec.key import A_PATH, PATH, Bytes, Choice, Seconds, declare, keys_of
from kuiper.spec.validation import default_of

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


@dataclass(frozen=True, eq=False, repr=False)
class Script:
    """The keys of `script`."""

    command: str = declare("command line, as you would type it in the spec's folder", required=True)
    flags: dict[str, Any] = declare("values to append to the command as --name value", default={})
    scores: list[str] = declare('patterns of the lines with scores, such as "Test accuracy: {top_1}"', default=[])
    resume: str | None = declare("words to append to the command when it is to continue from its own checkpoint")
    rounds: int | None = declare("last round; a crash after its score does not fail the job", low=1)
    gpus: int | None = declare("GPUs of each job; empty: one in a study, else all that your shell sees", low=1, high=64)
    files: list[str] = declare("globs of files that the script writes, which are read like its output", default=[])


@dataclass(frozen=True, eq=False, repr=False)
class JobConf:
    """The values of a resolved job_conf. Groups such as `optimizer` are not part of it."""

    seed: int = declare("random seed; a list runs one job per seed", default=1, low=0, high=2**63 - 1, several=True)
    data_seed: int | None = declare(
        "seed of the dataset, the partition, held-out samples and label noise; empty: seed", low=0, high=2**63 - 1
    )
    num_workers: int = declare("number of workers, peers or clients", low=1, high=10_000_000, required=True)
    num_byzantine: int = declare("number of Byzantine workers", default=0, low=0)
    f: int | None = declare(
        "Byzantine workers that the aggregator must tolerate; empty: num_byzantine, or in gossip the most attackers "
        "beside an honest node",
        low=0,
    )
    byzantine: list[int] | None = declare("node ids of the Byzantine workers; empty: random", low=0)
    byzantine_timing: Literal["first", "device"] | None = declare(
        "simulated arrival of Byzantine messages: first (before all honest ones) or device (by device profile); "
        "empty: device for attack none, for attacks on data and in fedbuff, otherwise first"
    )
    num_servers: int | None = declare("number of servers; their node ids start at num_workers", low=1, high=10_000)
    num_byzantine_servers: int = declare("number of Byzantine servers", default=0, low=0)
    f_servers: int | None = declare(
        "Byzantine servers that the model aggregator must tolerate; empty: num_byzantine_servers", low=0
    )
    byzantine_servers: list[int] | None = declare("node ids of the Byzantine servers; empty: random", low=0)
    server_attack: Choice | None = declare("attack of the Byzantine servers on the models that they send")
    quorum: int | None = declare(
        "gradients to wait for per step: a number, or n-f; empty: all", low=1, literals=("n-f",)
    )
    pre_aggregator: list[dict[str, Any]] = declare(
        "pre-aggregators such as nnm, applied in order before the aggregator", default=[]
    )
    deadline: Seconds | None = declare("maximum wait for gradients or updates per step", above=0)
    on_nan: Literal["stop", "drop"] | None = declare(
        "action when a node's loss or update is NaN or infinite; empty: pass the update to the aggregator"
    )
    on_divergence: Literal["go_on", "stop"] = declare(
        "action when the run diverges: go_on marks it and continues, stop ends it as FAILED", default="go_on"
    )
    steps: int | None = declare("length of the run in steps", low=1)
    epochs: float | None = declare("length of the run in passes over the training set", above=0)
    rounds: int | None = declare("length in rounds of a federated run, or of gossip with local training", low=1)
    stop_at: dict[str, Any] | None = declare(
        "end the run at the first evaluation that reaches one of these values, such as {top_1: 90}"
    )
    patience: int | None = declare(
        "end the run after this many evaluations in a row without a better primary metric on the validation set", low=1
    )
    scores: list[str] = declare(
        "extra evaluation metrics: per-class accuracy, the confusion matrix, the spread over nodes, "
        "each client's personal model on the whole test set",
        default=[],
        pattern="|".join(SCORES),
        shape=" or ".join(SCORES),
    )
    eval_interval: int = declare("steps or rounds between evaluations", default=10, low=1)
    eval_at_time: list[Seconds] | None = declare(
        "time budgets on the job's clock; the last step within each is evaluated too", low=0
    )
    eval_at_bytes: list[Bytes] | None = declare("traffic budgets; the last step within each is evaluated too")
    checkpoint_interval: int | None = declare(
        "steps or rounds between checkpoints, from which `resume` continues", low=1
    )
    batch_size: int = declare("samples per node and step", default=32, low=1, high=10_000_000)
    grad_accumulation: int = declare(
        "batches whose gradients a node averages in each step", default=1, low=1, high=100_000
    )
    clip_grad_norm: float | None = declare(
        "largest norm of the gradient that the optimizer steps on; empty: no clipping", above=0
    )
    eval_batch_size: int | None = declare(
        "samples per forward pass in evaluation; empty: 1000, fewer for large samples, batch_size if pretrained", low=1
    )
    validation: float = declare(
        "fraction of the training set to hold out for validation", default=0.0, low=0, high=0.99
    )
    client_holdout: float = declare(
        "fraction of each client's samples that it is scored on and does not train on", default=0.0, low=0, high=0.99
    )
    client_test: Literal["matched", "pooled"] | None = declare(
        "matched: score each client on test samples in its own class proportions; "
        "pooled: join the training and test sets before the partition and client_holdout"
    )
    scored_clients: int = declare(
        "maximum number of clients scored on their own samples, drawn by data_seed", default=200, low=1
    )
    fine_tune_steps: int = declare(
        "steps on a client's training samples before it is scored, on a copy", default=0, low=0
    )
    fine_tune_lr: float | None = declare("learning rate of these steps; empty: the optimizer's", above=0)
    client_state_memory: Bytes = declare(
        "memory per process for the state of clients, also that of your functions; the rest goes to disk", default="2GB"
    )
    partition_among: Literal["all", "honest"] = declare(
        "workers that share the training set; with honest, each Byzantine worker copies an honest worker's data",
        default="all",
    )
    byzantine_data: Literal["shard", "all"] = declare(
        "training data of each Byzantine worker: its shard of the partition, or all of the training set",
        default="shard",
    )
    label_noise: dict[str, Any] | None = declare(
        "wrong training labels at some clients, such as {clients: 0.2, rate: 0.8}"
    )
    client_dataset: dict[str, Any] | None = declare("function that loads one client's own data, as {_target_: ...}")
    allow_different_data: bool = declare("allow each process to load a different dataset", default=False)
    loss: Literal["cross_entropy", "nll", "mse", "bce"] | dict[str, Any] | None = declare(
        "loss by name (nll takes log-probabilities), or your own as {_target_: ...}; empty: the task's default",
        also=LOSSES_ELSEWHERE,
    )
    predictions: int | str | None = declare(
        "item of the model's output that is trained and scored; empty: inferred from the number of classes",
        kind="any",
        shape="an index or a name",
    )
    train_step: Literal["model_loss", "lightning"] | dict[str, Any] | None = declare(
        "your own step (model, batch) as {_target_: ...}, or model_loss or lightning; empty: loss(model(x), y)"
    )
    local_update: dict[str, Any] | None = declare("your own local training (model, batches) as {_target_: ...}")
    server_update: dict[str, Any] | None = declare(
        "your own server step (model, clients) as {_target_: ...}", families=("federated",)
    )
    server_message: dict[str, Any] | None = declare(
        "your own message to clients (model) as {_target_: ...}", families=("federated",)
    )
    server_select: dict[str, Any] | None = declare(
        "your own choice of clients (available) as {_target_: ...}", families=("federated",)
    )
    peer_update: dict[str, Any] | None = declare(
        "your own mixing step (model, neighbours) as {_target_: ...}", families=("gossip",)
    )
    self_check: bool = declare(
        "compare a job that uses your own objects with a plain PyTorch loop before it starts", default=True
    )
    evaluate: dict[str, Any] | None = declare("your own evaluation (model, batches) as {_target_: ...}")
    personal_model: dict[str, Any] | None = declare(
        "your function (model) that loads the weights with which a client is scored, as {_target_: ...}"
    )
    metrics: dict[str, Any] | None = declare("your own metrics by name, each as {_target_: ...}")
    primary_metric: Choice | None = declare(
        "metric that plots, status and targets use; empty: the task's", shape="a metric's name, or {NAME: min}"
    )
    buffers: Literal["reestimate", "aggregate", "local"] = declare(
        "running statistics such as BatchNorm's: aggregate with updates, re-estimate at evaluation, or keep local",
        default="aggregate",
    )
    running_buffers: list[str] = declare(
        "name patterns of buffers that the model updates only in some steps", default=[]
    )
    unused_parameters: Literal["auto", "skip", "zero"] = declare(
        "parameters without a gradient in a step: skip them as torch.optim does, or step on a zero gradient; "
        "auto: skip if a trial step shows that the model may have any",
        default="auto",
    )
    init_from: str | None = declare(
        "initial weights: a local run directory, .safetensors file or torch.save state dict; empty: random",
        pattern=PATH,
        shape=A_PATH,
    )
    save_model: Literal["last", "best", "none"] | None = declare(
        "model to save as ps/model.safetensors; empty: last for a single job, none in a study"
    )
    precision: Literal["float32", "bfloat16"] = declare(
        "dtype of the forward and backward pass; parameters and gradients stay float32", default="float32"
    )
    own_samples: bool | None = declare(
        "`local_data` is a Subset of the Dataset that your function returns, and `batches.dataset` in evaluate is "
        "your test set; false: both have kuiper's copies of the samples, as tensors; empty: true for your own data"
    )
    sample_device: Literal["model", "cpu"] = declare(
        "device of the batches of local_update and evaluate; with cpu, your code moves them",
        default="model",
        identity=False,
        also={"gpu": "model", "cuda": "model"},
    )
    tf32: bool | None = declare("on a GPU, use TF32 in float32 layers; empty: PyTorch's defaults")
    cudnn_benchmark: bool = declare("on a GPU, let cuDNN time its algorithms and use the fastest", default=False)
    deterministic: bool = declare("on a GPU, use only deterministic algorithms, or fail", default=False)
    engine: Literal["auto", "sequential", "batched"] = declare(
        "compute gradients one node at a time (sequential) or vectorised over nodes (batched); auto: by model",
        default="auto",
    )
    clock: Literal["auto", "virtual", "wall"] = declare(
        "time base; auto: virtual in a simulation, wall-clock time otherwise", default="auto"
    )
    compression_cost: dict[str, Any] | None = declare(
        "virtual time per message of each compressor, in nanoseconds per model value, such as "
        "{top_k: {encode: 2, decode: 1}}; `plan --measure` calibrates it"
    )
    transport: Literal["mesh", "collective"] = declare(
        "mesh (TCP with TLS), or collective (torch.distributed; needs trusted hosts and a full quorum)", default="mesh"
    )
    row_dtype: Literal["float32", "bfloat16", "float16"] = declare(
        "dtype of gradients, updates and peers' parameters on the network; models stay float32", default="float32"
    )
    security: Literal["tls", "none"] = declare(
        "encryption of the mesh; use none only on an isolated network", default="tls"
    )
    device: Literal["auto", "cpu", "cuda"] = declare(
        "device of every process; auto: a GPU if available; workers with explicit GPUs (host:[2,2]) use those",
        default="auto",
        also={"gpu": "cuda"},
    )
    threads: int = declare("torch threads per process", default=1, low=1, high=1024)
    loader_workers: int | None = declare(
        "threads (image and audio files) or processes (torch Datasets) that prefetch batches; "
        "empty: up to 4 threads, no processes",
        low=0,
        high=256,
    )
    pool: int | None = declare(
        "local processes that share the work of one simulation; auto: one per free core, if that is faster; empty: one",
        default="auto",
        low=1,
        high=1024,
        literals=("auto",),
        identity=False,
    )
    join_timeout: Seconds = declare(
        "maximum wait for a process that is still starting or restarting", default=600, above=0, identity=False
    )
    silence: Seconds = declare(
        "time without any traffic after which a host counts as lost", default=30, low=3, high=3600
    )
    tracker: list[str] = declare(
        "experiment trackers beside metrics.jsonl; {wandb: {mode: online, project: NAME, entity: NAME}} uploads; "
        "it also takes name, group and tags",
        default="none",
        literals=("none", *TRACKERS),
        pattern="none|" + "|".join(TRACKERS),
        shape=" or ".join(("none", *TRACKERS)),
    )
    ports: str | None = declare(
        "range of ports for the server; empty: any free port",
        pattern=r"\d{1,5}-\d{1,5}",
        shape="a range such as '29600-29650'",
    )
    script: dict[str, Any] | None = declare("your own program, which runs unchanged in place of kuiper's training")


VALUES = keys_of(JobConf)
SCRIPT = keys_of(Script)
SCRIPT_VALUES = (
    "seed", "threads", "device", "primary_metric", "stop_at", "patience", "tracker", "ports", "join_timeout",
)  # fmt: skip
"""The keys of job_conf that a script job has beside `script`."""
DEFAULTS = {name: default_of(key) for name, key in VALUES.items()}
LENGTHS = ("steps", "epochs", "rounds")
"""The keys that set the length of a job. A job has exactly one of them."""
