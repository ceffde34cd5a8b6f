"""From a few choices to a whole job: the settings that they need beside them, and the reasons to refuse it."""

import functools
import json
import zlib
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from unittest import mock

from kuiper import registry
from kuiper.config import targets
from kuiper.config.compose import problems
from kuiper.config.load import load
from kuiper.spec.job import Recover, Spec
from tests.combinations import own
from tests.combinations.features import DERIVED, LARGE, PARAMETERS, choices
from tests.combinations.files import SHIPPED, SIZES, WORKERS

STEPS, ROUNDS, BATCH = 4, 3, 4
_DATASETS = {
    "classification": {"numbers": "synthetic", "images": "npz", "tokens": "table"},
    "binary": {"numbers": "synthetic", "images": "npz", "tokens": "table"},
    "regression": {"numbers": "synthetic_regression", "images": "npz_regression", "tokens": "table"},
    "tagging": {"numbers": "synthetic_tags", "images": "npz_tags", "tokens": "stackoverflow_tags"},
    "language": dict.fromkeys(("numbers", "images", "tokens"), "synthetic_text"),
}
"""The dataset of a job that chooses none, by its task and the inputs that its model takes."""
_NEEDS = {
    "attack": {"num_byzantine": 1}, "byzantine": {"num_byzantine": 1}, "byzantine_timing": {"num_byzantine": 1},
    "byzantine_data": {"num_byzantine": 1}, "partition_among": {"num_byzantine": 1}, "aggregator": {"f": 1},
    "pre_aggregator": {"f": 1}, "quorum": {"f": 1}, "server_attack": {"num_byzantine_servers": 1},
    "byzantine_servers": {"num_byzantine_servers": 1}, "num_byzantine_servers": {"num_servers": 4}, "f_servers": {"num_servers": 4},
    "fine_tune_lr": {"fine_tune_steps": 2}, "fine_tune_steps": {"client_holdout": 0.25}, "scored_clients": {"scores": ["nodes"]},
    "client_test=pooled": {"client_holdout": 0.25},
    "primary_metric=nodes_weighted_mean": {"client_holdout": 0.25},
    "patience": {"validation": 0.2, "eval_interval": 1}, "stop_at": {"eval_interval": 2}, "save_model=best": {"eval_interval": 2},
    "deadline": {"devices": {"trace": PARAMETERS["devices"]["trace"]}}, "compression_cost": {"compressor": "qsgd"}, "worker_momentum=mu2": {"optimizer": "anytime"},
    "central_dp=gaussian": {"buffers": "aggregate"}, "local_dp=gaussian": {"buffers": "aggregate"}, "train_step=lightning": {"unused_parameters": "zero"},
    "algorithm=relay_sgd": {"topology": "tree"}, "topology=social": {"num_workers": 15}, "aggregator=bulyan": {"num_workers": 8},
}
"""The settings without which a key or a choice is refused or has no effect. A job's own choices come first."""


def mine(name: str, /, **arguments: Any) -> dict[str, Any]:
    return {"_target_": f"{own.__name__}.{name}", **arguments}


@dataclass(frozen=True)
class Job:
    """A job_conf, and what the user's objects need to know of it.

    Attributes:
        ids: its choices.
        task: a key of `own.METRICS`.
        loss: a key of `own.LOSSES`.
        data: its built-in dataset as a spec writes it, also where it runs as the user's own; None for masks.
        model: its built-in model likewise, or the arguments of `own.Net`.
        recover: the top-level key of that name.
    """

    ids: tuple[str, ...]
    conf: dict[str, Any]
    task: str
    loss: str
    data: dict[str, Any] | None
    model: dict[str, Any]
    recover: dict[str, Any] | None = None

    def changed(self, **settings: Any) -> Job:
        """Return the job with other settings; None removes one."""
        return replace(self, conf={key: value for key, value in (self.conf | settings).items() if value is not None})

    def declared(self, group: str) -> dict[str, Any]:
        """Return the metadata and parameters of the job's choice of a group; {} for the user's own."""
        written = {"dataset": self.data, "model": self.model}.get(group, self.conf.get(group) or registry.default(registry.table(group)))
        if not written or "_target_" in written or "kind" in written:
            return {}
        name, parameters = registry.split(written)
        return registry.table(group)[name] | parameters

    @property
    def functions(self) -> set[str]:
        """The keys of its job_conf, and those that its recipe sets."""
        return {*self.conf, *self.declared("recipe").get("_sets_", ())}

    @property
    def base(self) -> dict[str, Any]:
        """The metadata of the algorithm that runs, which a recipe chooses."""
        of_recipe = self.declared("recipe").get("_sets_", {}).get("algorithm")
        return registry.table("algorithm")[registry.split(of_recipe)[0]] if of_recipe else self.declared("algorithm")

    def has(self, *ids: str) -> bool:
        return not set(ids).isdisjoint(self.ids)

    @property
    def batch_norm(self) -> bool:
        return self.has("model=batch_norm") or "_batch_norm_" in self.declared("model")

    @property
    def draws(self) -> bool:
        return self.has("model=dropout") or any(map(self.declared("model").get, self.declared("model").get("_draws_", ())))

    @property
    def dataset(self) -> str:
        return next(iter(self.data or ["masks"]))

    @property
    def samples(self) -> int:
        return SHIPPED.get(self.dataset, SIZES["train"])

    @property
    def inputs(self) -> str:
        """The samples of its dataset: numbers, images or tokens."""
        dataset = self.declared("dataset")
        if dataset.get("_inputs_") or dataset.get("text"):
            return "tokens"
        return "numbers" if self.dataset == "table" or len(dataset.get("_shape_", ())) == 1 else "images"

    def spec(self, root: Path, **keys: Any) -> dict[str, Any]:
        conf = json.loads(json.dumps(self.conf).replace("ROOT", json.dumps(str(root))[1:-1]))
        return {"job_name": "job", "log_path": str(root / "logs"), "allow": [__package__], "job_conf": conf, "recover": self.recover, **keys}

    def __str__(self) -> str:
        return f"{' '.join(self.ids)}\n{json.dumps(self.conf)}"


def job_of(ids: Iterable[str]) -> Job:
    """Return the smallest job with these choices, which `check` may refuse."""
    chosen = {choices()[each].key: choices()[each] for each in sorted(ids)}
    conf = json.loads(json.dumps({key: each.value for key, each in chosen.items() if each.value != DERIVED}))
    needed = [name for key, each in chosen.items() for name in (each.id, key)]
    for name in needed:
        needed += [key for key in _NEEDS.get(name, ()) if key not in conf]
        conf = _NEEDS.get(name, {}) | conf
    job = _with_sizes(_with_problem(tuple(each.id for each in chosen.values()), conf))
    for key in sorted(chosen, key=lambda key: (key == "train_step", chosen[key].name == "reporting")):
        if chosen[key].value == DERIVED or key == "train_step":
            job = _derived(job, key, chosen[key].name)
    if job.has("task=custom") and not chosen.keys() & {"loss", "train_step"}:
        job = with_own(job, "loss")
    if job.has("local_update=loader") and not job.has("own_samples"):
        job = job.changed(own_samples=False)
    if job.has("own_samples") and not chosen.keys() & {"dataset", "client_dataset"}:  # The key acts only on the user's Dataset.
        job = with_own(job, "dataset")
    return job


def _with_problem(ids: tuple[str, ...], conf: dict[str, Any]) -> Job:
    """Complete the task, the dataset and the model so that they suit each other, as far as they are not chosen."""
    names = dict(each.split("=") for each in ids if "=" in each)
    dataset, model = (registry.table(group).get(names.get(group), {}) for group in ("dataset", "model"))
    task = names.get("task", "custom").replace("speech", "classification")
    if task == "custom":
        task = dataset.get("_task_", "language" if model.get("_per_token_") else "classification").replace("speech", "classification")
    inputs = "images" if "_image_" in model or "attack=backdoor" in ids else "numbers"
    inputs = "tokens" if "tokens" in (model.get("_inputs_"), dataset.get("_inputs_")) or task == "language" else inputs
    name = dataset.get("_name_") or _DATASETS.get(task, {}).get(inputs)
    if not dataset and "partition=natural" in ids:
        name = {"synthetic": "table", "synthetic_regression": "table", "npz": "femnist", "synthetic_text": "shakespeare", "synthetic_tags": "stackoverflow_tags"}.get(name, name)
        inputs = registry.table("dataset").get(name, {}).get("_inputs_", inputs)
    if not dataset and "model=cifar_vgg" in ids:
        name = "cifar10"
    data = name and {name: dict(PARAMETERS["dataset"].get(name, {}))}
    if name == "synthetic" and task == "binary":
        data[name]["classes"] = 2
    if name == "table":
        task = "regression" if "task=custom" in ids and task == "classification" else task  # it reads labels as numbers then
        data[name] |= {"text": "text"} if inputs == "tokens" else {"features": ["a", "b"]}
        data[name] |= {} if task in ("language", "segmentation") else {"label": task}
    if model:
        network = conf["model"]
    elif "model" in names or task == "segmentation" or conf.get("loss") == "nll" or "running_buffers" in ids or "predictions" in ids:
        network = {"kind": names.get("model", "plain"), "masks": task == "segmentation", "log_softmax": conf.get("loss") == "nll",
                   "running": "running_buffers" in ids, "pair": "predictions" in ids}
    else:
        network = {"bigram" if task == "language" else "bag_of_words": {}} if inputs == "tokens" else {"mlp": {"hidden": [6]}}
    conf = {"task": registry.table("dataset").get(name, {}).get("_task_", task) if "task" not in names else task} | conf
    written = None if "recipe" in names else conf.get("loss")  # A recipe's cross entropy is also the nll of log-probabilities.
    loss = f"{task} {written or registry.table('task')[task]['_losses_'][0]}"
    job = Job(ids, conf, task, loss, data, network)
    job = job.changed(dataset=data, model=mine("network", of=network) if "kind" in network else network)
    if any(each.startswith("client_dataset") for each in ids) and "dataset" not in names:
        return job.changed(dataset=None)
    return job if data else with_own(job, "dataset")


def _with_sizes(job: Job) -> Job:
    """Add the number of nodes, the length, and the parameters of the algorithm that depend on other choices."""
    conf = {"num_workers": 2 if job.has(*LARGE) else WORKERS, "batch_size": BATCH, "algorithm": "parameter_server"} | job.conf
    conf["self_check"] = job.has("self_check", "local_update=loader")  # it takes a fifth of a run, so only these and one of the changes turn it on
    job, n = replace(job, conf=conf), conf["num_workers"]
    declared, aggregator = job.declared("algorithm"), job.declared("aggregator")
    name, parameters = registry.split(conf["algorithm"])
    if "optimizer" not in declared.get("_defaults_", ()):
        conf.setdefault("optimizer", {"sgd": {"lr": 0.02}})
    if job.task == "regression" and job.has("model=simple_cnn") and "optimizer" in conf and not job.has("optimizer=own"):
        optimizer, options = registry.split(conf["optimizer"])
        conf["optimizer"] = {optimizer: options | {"lr": 0.002}}  # It diverges at the usual rates.
    if name == "quasi_global" and job.has("optimizer=sgd"):
        conf["optimizer"] = {"sgd": conf["optimizer"]["sgd"] | {"momentum": 0.0}}
    if cohort := declared.get("_cohort_"):
        parameters |= {cohort: n if aggregator.get("_trusts_") or job.has("deadline") else n - 1}
        parameters |= {"concurrency": n} if "concurrency" in declared else {"overcommit": 1.0}
        parameters |= {"local_steps": 2} if "local_steps" in declared else {"local_epochs": 0.03 if job.has("dataset=digits") else 0.5}
    elif "local_epochs" in declared and not job.has("epochs", *LARGE) and zlib.crc32(" ".join(job.ids).encode()) % 3 == 0:
        parameters["local_steps"] = 2  # a third of the gossip jobs that can have rounds
    if job.has("central_dp=gaussian") and "weighting" in declared:
        parameters["weighting"] = "uniform"
    if aggregator.get("_trusts_") and "asynchronous" in declared:
        parameters["asynchronous"] = False  # or the trusted node may be late, which fails the job
    if "model_rule" in declared and "num_servers" in conf:
        parameters["model_rule"] = "median"
    conf["algorithm"] = {name: parameters}
    if not job.has("steps", "epochs", "rounds"):
        conf |= {"rounds": ROUNDS} if declared.get("_unit_") == "round" else {"steps": 2 if job.has(*LARGE) else STEPS}
    if job.has("schedule=multistep", "schedule=step"):
        conf["schedule"] = {name: given | _unit_of_schedule(job) for name, given in conf["schedule"].items()}
    is_personal = job.base.get("_personal_") or job.declared("recipe").get("_sets_", {}).keys() & {"personal_model", "evaluate"}
    if is_personal or job.has("scores=client_models"):
        conf.setdefault("client_holdout", 0.25)
    if job.has("client_test=matched") and not job.has("client_holdout"):
        conf.pop("client_holdout", None)
    if declared.get("_no_feedback_") and job.declared("compressor").get("error_feedback"):
        conf["compressor"][job.declared("compressor")["_name_"]]["error_feedback"] = False
    if job.dataset in _WITH_CLIENTS and "client_dataset" not in conf:
        conf.setdefault("partition", "iid")  # Not every job has as many nodes as its data has clients.
    if job.has("partition=client_map"):
        owners = n - job.has("partition_among=honest")
        samples = {"google_speech": "speech", "image_folder": "images"}.get(job.dataset, job.samples)
        conf["partition"] = {"client_map": {"path": f"ROOT/clients_{samples}_{owners}.csv"}}
    if job.has("topology=file"):
        conf["topology"] = {"file": {"path": f"ROOT/graph_{n}.txt"}}
    if "above_minus_third" in declared.get("_graph_", ()) and "topology" in conf and not job.has("topology=own"):
        conf["topology"][job.declared("topology")["_name_"]]["weights"] = "lazy"
    if aggregator.get("_trusts_") and conf.get("num_byzantine"):
        conf.setdefault("byzantine", [3])
    if name in ("choco", "deep_squeeze"):
        conf.setdefault("compressor", {"none": {}})
    if name in ("byzsgd", "collectives", "learn", "robust_gossip") and conf.get("num_byzantine"):
        conf.setdefault("aggregator", {"average": {}})
    if job.has("attack=backdoor") and job.inputs == "tokens":
        conf["attack"]["backdoor"]["words"] = "w1"
    return job


def _unit_of_schedule(job: Job) -> dict[str, int]:
    """Return the parameter for which `check` asks in a job of epochs."""
    return {"step_every": 1} if job.has("epochs") else {}


def _derived(job: Job, key: str, name: str) -> Job:
    conf = job.conf
    match key:
        case "byzantine_servers":
            return job.changed(byzantine_servers=[conf["num_workers"] + 1])
        case "deadline":
            # One node misses it: the slow device of the trace, or else the attacker that sends nothing. Two would be more than f.
            silent = job.declared("attack").get("_acts_on_") == "nothing_sent"
            return job.changed(deadline=60 if job.has("clock=wall") or silent else 0.5)
        case "epochs":
            return job.changed(epochs=STEPS * conf["num_workers"] * conf["batch_size"] * conf.get("grad_accumulation", 1) / job.samples)
        case "compression_cost":
            return job.changed(compression_cost={job.declared("compressor").get("_name_") or conf["compressor"]["_target_"]: {"encode": 2000, "decode": 1000}})
        case "model":
            return job
        case "schedule":
            return job.changed(schedule={"_target_": "torch.optim.lr_scheduler.StepLR", "step_size": 2, "gamma": 0.5} | _unit_of_schedule(job))
    return with_own(job, key, name)


def with_own(job: Job, key: str, name: str = "own") -> Job:
    """Return the job with one part written as the user's own. Only a `stateful` step and the server's functions compute anything else."""
    kind = registry.table("task")[job.task]["_targets_"]
    metric = own.METRICS[job.task][0]
    match key, name:
        case "dataset", _:
            return job.changed(dataset=mine("dataset", of=job.data, targets=kind))
        case "client_dataset", _:
            return job.changed(client_dataset=mine(key, of=job.data, targets=kind, clients=job.conf["num_workers"]))
        case "model", _:
            return job.changed(model=mine("Wrapped", of=job.model, loss=job.loss))
        case "loss", _:
            return job.changed(loss=mine("loss", name=job.loss))
        case "optimizer", _:
            return job.changed(optimizer=_torch_optimizer(job))
        case "evaluate", _:
            return job.changed(evaluate=mine("loader_evaluate" if job.has("own_samples") else key, task=job.task, name=job.loss))
        case "metrics", _:
            return job.changed(metrics={metric: mine("metric", task=job.task)})
        case "local_update", "reporting":
            name, parameters = registry.split(job.conf["algorithm"])
            return job.changed(algorithm={name: parameters | {"exchanges": 2}}, local_update=mine("reporting_update", name=job.loss),
                               server_update=mine("reading_reports"), server_message=mine("sending_before_reports" if job.has("server_message=send") else "answering_reports"))
        case "local_update", "loader":
            return job.changed(local_update=mine("loader_update", name=job.loss))
        case "local_update", _:
            return job.changed(local_update=mine(key, name=job.loss))
        case "server_update", _:
            return job.changed(server_update=mine(key))
        case "peer_update" | "personal_model", _:
            return job.changed(**{key: mine(key)})
        case "server_select", _:
            return job.changed(server_select=mine(key, count="${algorithm.clients_per_round}"))
        case "server_message", "send":
            return job.changed(server_message=mine("sending_message"))
        case "server_message", _:  # with all that makes its messages matter
            update = "exchanging_loader_update" if job.has("local_update=loader") else "exchanging_update"
            return job.changed(server_message=mine(key), server_update=mine("server_update"), local_update=mine(update, name=job.loss))
        case "train_step", "model_loss":
            return with_own(job, "model").changed(train_step=name)
        case "train_step", "lightning":
            model = mine("", of=job.model, loss=job.loss) | {"_target_": f"{own.__name__}_lightning.Module"}
            return job.changed(train_step=name, model=model, optimizer=job.conf.get("optimizer", _default_optimizer(job)))
    return job.changed(train_step=mine("train_step" if name == "own" else f"{name}_step", name=job.loss))


def _default_optimizer(job: Job) -> str:
    return job.declared("algorithm").get("_defaults_", {}).get("optimizer", "sgd")


def _torch_optimizer(job: Job) -> dict[str, Any]:
    if job.has("optimizer=own"):
        momentum = {} if job.has("algorithm=quasi_global") else {"momentum": 0.5, "nesterov": True}
        return {"_target_": "torch.optim.SGD", "lr": 0.01, **momentum}
    conf = registry.chosen("optimizer", job.conf.get("optimizer", _default_optimizer(job)))
    options = registry.target_parameters(conf)
    if "beta1" in options:
        options["betas"] = [options.pop("beta1"), options.pop("beta2")]
    if "initial" in options:
        options["initial_accumulator_value"] = options.pop("initial")
    return {"_target_": f"torch.optim.{conf['_target_'].rpartition('.')[2]}", **options}


def goes_by_client(job: Job) -> bool:
    return job.has("partition=natural") or (job.has("partition=as_given") and job.dataset in _WITH_CLIENTS)


_WITH_CLIENTS = ("femnist", "openimage", "google_speech", "leaf", "shakespeare", "user_texts", "stackoverflow_tags", "table", "masks")
_ONE_LAYER = ("softmax", "bigram", "bag_of_words")
AT_BUILD = {
    "the model needs tokens": lambda job: job.declared("model").get("_inputs_") and job.inputs != "tokens",
    "the model needs images": lambda job: "_image_" in job.declared("model") and job.inputs != "images",
    "the model needs numbers": lambda job: "kind" not in job.model and not job.declared("model").get("_inputs_") and job.inputs == "tokens",
    "the model predicts another number of targets": lambda job: job.declared("model").get("_per_token_", job.task == "language") != (job.task == "language"),
    "built-in models predict no masks": lambda job: job.task == "segmentation" and "kind" not in job.model,
    "built-in models have no such buffer": lambda job: job.has("running_buffers") and "kind" not in job.model,
    "a table has no masks": lambda job: job.task == "segmentation" and job.dataset == "table",
    "binary needs two classes": lambda job: job.task == "binary" and job.dataset not in ("synthetic", "table"),
    "the samples have no clients": lambda job: job.has("partition=natural") and job.dataset not in _WITH_CLIENTS and not job.has("client_dataset=own"),
    "the samples have another number of clients": lambda job: goes_by_client(job) and not job.has("client_dataset=own")
    and (job.conf["num_workers"] != WORKERS or job.has("partition_among=honest")),
    "a trigger needs images or texts": lambda job: job.has("attack=backdoor") and job.inputs == "numbers",
    "a trigger of words needs a tokenizer": lambda job: job.has("attack=backdoor") and job.inputs == "tokens"
    and (job.dataset != "table" or "_target_" in job.conf.get("dataset", ()) or "client_dataset" in job.conf),
    "the targets are not classes": lambda job: job.declared("attack").get("_acts_on_") == "labels" and job.task == "regression",
    "the model has one layer, which is private": lambda job: job.has("algorithm=fedper", "recipe=fedrep", "recipe=fedbabu") and job.declared("model").get("_name_") in _ONE_LAYER,
    "the model has no linear layer": lambda job: job.declared("model").get("_name_") == "bag_of_words"
    and job.has(*(f"recipe={name}" for name in ("fedala", "fedbabu", "fediir", "fedproto", "fedrep", "fedrod", "moon"))),
    "root data has no node to keep a recipe's `state`": lambda job: job.has("aggregator=fltrust_root")
    and job.has(*(f"recipe={name}" for name in ("apfl", "fedala", "fedproto", "fedrod", "moon", "pfedme"))),
    "a prototype is no change of the model, and not every client has it": lambda job: job.has("recipe=fedproto")
    and any(map(job.declared("aggregator").get, ("_only_changes_", "_trusts_"))),
    "the graph changes": lambda job: job.has("topology=own") and "fixed" in job.declared("algorithm").get("_graph_", ()),
    "matched test sets need classes": lambda job: job.has("client_test=matched") and job.task not in ("classification", "binary"),
    "masked test samples cannot be pooled": lambda job: job.has("client_test=pooled") and job.dataset == "user_texts",
    "the test samples have no clients": lambda job: job.has("client_test=pooled") and goes_by_client(job)
    and job.dataset in ("shakespeare", "stackoverflow_tags"),
    "the client map lacks the test samples": lambda job: job.has("client_test=pooled") and job.has("partition=client_map"),
    "personal models have no test samples": lambda job: job.has("partition=as_given") and job.has("personal_model=own")
    and not (goes_by_client(job) or {"client_holdout", "client_test", "client_dataset"} & job.conf.keys()),
    "tokens cannot be scaled": lambda job: job.has("attack=corrupt_inputs") and job.inputs == "tokens",
    "the batched engine cannot draw, or run a recurrent layer": lambda job: job.conf.get("engine") == "batched" and (job.draws or job.has("model=recurrent")),
    "the batched engine has no BatchNorm in bfloat16": lambda job: job.conf.get("engine") == "batched" and job.batch_norm and job.has("precision=bfloat16"),
    "the algorithm cannot keep `state`": lambda job: job.has("train_step=stateful") and (job.has(
        "algorithm=ditto", "algorithm=learn", "algorithm=byzsgd", "aggregator=fltrust_root") or (job.has("algorithm=fedbuff") and job.has("clock=wall"))),
    "root data has no node to keep DiLoCo's optimizer": lambda job: "local_update" in job.conf and job.has("algorithm=diloco") and job.has("aggregator=fltrust_root"),
    "a vote on signs is no model": lambda job: job.has("aggregator=sign_majority") and job.has("algorithm=learn", "algorithm=robust_gossip"),
    "local_update needs a torch optimizer": lambda job: "local_update" in job.functions and job.declared("optimizer").get("_name_") == "anytime",
}
"""The refusals that need the data or the model, so that only `check --build` gives them. Any other one fails its test."""


# The generator checks thousands of jobs. Reading YAML and the source of the same targets would take most of that time.
_TARGETS, _target_refusal = {}, targets.refusal


@functools.cache
def _empty_spec(root: Path) -> Spec:
    return load({"job_name": "job", "log_path": str(root / "logs"), "allow": [__package__, "examples"], "job_conf": {"seed": 1}}, simulate=True)


def loaded(job: Job, root: Path) -> Spec:
    return replace(_empty_spec(root), job_conf=job.spec(root)["job_conf"], recover=job.recover and Recover([], attempts=5, **job.recover))


def _remembered_refusal(*arguments: Any, **named: Any) -> tuple[str, str]:
    if (key := repr((arguments, named))) not in _TARGETS:
        _TARGETS[key] = _target_refusal(*arguments, **named)
    return _TARGETS[key]


def refusal(job: Job, root: Path) -> str:
    """Return one of `AT_BUILD`, or the reasons for which `check` refuses a job; "" if there is none."""
    if reason := next((reason for reason, applies in AT_BUILD.items() if applies(job)), ""):
        return reason
    with mock.patch.object(targets, "refusal", _remembered_refusal):
        found = problems(loaded(job, root), True)
    return "; ".join(f"{each.key} {each.message}" for each in found)
