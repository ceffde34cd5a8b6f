"""The choices that jobs are made of, and their features, from the declarations of keys and groups.

A feature is a key, one declared value of a key, or the choices of a group that declare the same properties. A choice
of a group enters by its file, and a key by its declaration if that lists its values. Any other key needs a row below.
"""

import functools
import json
from typing import Any, NamedTuple

from kuiper import registry
from kuiper.config.metadata import CARRIED, METADATA
from kuiper.spec.job_conf import SCORES, TRACKERS, VALUES
from kuiper.spec.schema import FOLDERS
from tests.combinations.files import WORKERS

DERIVED = "derived"
"""The value of a choice that depends on the rest of its job, see `jobs.py`."""
VALUES_OF = {
    "seed": 7, "num_workers": 8, "num_byzantine": 1, "f": 1, "byzantine": [3], "num_servers": 4, "num_byzantine_servers": 1,
    "f_servers": 1, "byzantine_servers": DERIVED, "server_attack": "sign_flip", "quorum": "n-f", "deadline": DERIVED,
    "steps": 5, "epochs": DERIVED, "rounds": 4, "stop_at": {"loss": {"at_least": 0}}, "patience": 1, "eval_interval": 2,
    "eval_at_time": [0.012], "eval_at_bytes": ["20kB"], "checkpoint_interval": 2, "batch_size": 5, "grad_accumulation": 2,
    "clip_grad_norm": 0.1, "eval_batch_size": 12, "validation": 0.2, "client_holdout": 0.25, "scored_clients": 3,
    "fine_tune_steps": 2, "fine_tune_lr": 0.02, "client_state_memory": 0, "primary_metric": {"loss": "min"},
    "running_buffers": ["*center"], "init_from": "ROOT/initial.safetensors", "compression_cost": DERIVED, "threads": 2,
    "loader_workers": 1, "predictions": 1, "join_timeout": 120, "silence": 60, "ports": "20000-60000",
    "data_seed": 5, "label_noise": {"clients": 0.5, "rate": 0.5},
}
"""The value of each key whose declaration lists none."""
OWN = {
    "model": ("batch_norm", "dropout", "frozen", "tied", "recurrent"), "train_step": ("own", "stateful"), "server_message": ("own", "send"),
    "local_update": ("own", "reporting", "loader"),
    **dict.fromkeys(("dataset", "client_dataset", "loss", "optimizer", "schedule", "server_update", "server_select", "peer_update", "personal_model", "evaluate", "metrics"), ("own",)),
}
"""The user's objects, see `own.py`."""
PARTS = {
    "aggregator": {"own": {"_target_": "near_the_median", "_needs_": {"f": 1, "plus": 1}}},
    "pre_aggregator": {"own": {"_target_": "shrink", "_keeps_senders_": True}},
    "attack": {"own": {"_target_": "noisy_mean"}},
    "compressor": {"own": {"_target_": "RandomHalf", "error_feedback": True}},
    "selector": {"own": {"_target_": "by_samples"}},
    "topology": {"own": {"_target_": "shuffled_ring"}},
    "partition": {"own": {"_target_": "by_label"}},
    "server_optimizer": {"own": {"_target_": "server_adam", "lr": 0.01}},
}
"""The user's components as a spec names them inline, see `own_parts.py`."""
LISTS = {"scores": SCORES, "tracker": TRACKERS}

NOT_RUN = {
    "dataset=cifar100": "it reads only the published files, which are a download",
    "dataset=huggingface": "it needs the extra `datasets`; see tests/pretrained",
    "model=pretrained": "it needs the extra `pretrained` and a download; see tests/pretrained",
    "device=cuda": "it needs a GPU",
    "tracker=wandb": "it starts a service for each run; see tests/unit/record/test_trackers.py",
    "script": "it is another kind of job; see test_script_pairs.py",
    "pool": "it is one of the exact changes of every job",
}
LARGE = {f"model={name}" for name in ("bucketing_cnn", "cnn", "preact_resnet18", "resnet18", "resnet50", "torchvision", "mnist_cnn",
                                      "cifar_resnet", "cifar_vgg", "fedavg_cnn")}
"""A run takes seconds. These occur in one job each, of which only the saved model is checked."""
DESTRUCTIVE = {"attack=nan", "attack=inf"}
"""Most jobs with these have no finite result to compare, so they do not stand for their feature."""

RECIPES = {f"recipe={name}" for name in registry.table("recipe") if name != "moon"}
"""MOON stands for the key. The others consist of the user's functions, which are features of their own."""

_SIZES = {"samples": 96, "test_samples": 32}
_TEXTS = {"length": 8, "words": 20}
PARAMETERS = {
    "algorithm": {"diloco": {"local_steps": 2}, "fedbuff": {"buffer": 5, "concurrency": 6}},
    "aggregator": {"fltrust_root": {"root_samples": 16}, "rlr": {"threshold": None}},
    "attack": {"backdoor": {"patches": [[0, 0, 2, 2]], "fraction": 0.5}, "corrupt_inputs": {"scale": -2.0},
               "empire": {"eps": 1.5}, "full_gradient_negation": {"eps": 1.5}, "gaussian": {"scale": 0.05},
               "random": {"scale": 0.05}, "reverse": {"c": 2.0},
               **{name: {"evaluations": 8} for name in ("optimal_alie", "optimal_ipm", "small_perturbation")}},
    "availability": {"diurnal": {"share": 0.9}, "trace": {"path": "ROOT/availability.csv"}},
    "central_dp": {"gaussian": {"clip": 0.1, "noise": 0.05, "randomness": "seed"}},
    "compressor": {"top_k": {"ratio": 0.3}, "random_k": {"ratio": 0.5}, "power_sgd": {"rank": 2}},
    "dataset": {
        "digits": {"test_samples": 32}, "synthetic": {**_SIZES, "features": 6, "classes": 3},
        "synthetic_regression": {**_SIZES, "features": 6, "outputs": 2}, "synthetic_tags": {**_SIZES, "features": 6, "tags": 3, "threshold": 0.0},
        "synthetic_text": {**_SIZES, "length": 6, "tokens": 8},
        **{name: {"path": f"ROOT/{name}.npz"} for name in ("npz", "npz_regression", "npz_tags")},
        **{name: {"root": "ROOT"} for name in ("mnist", "fashion_mnist", "cifar10")},
        **{name: {"root": "ROOT/images", "size": 16} for name in ("image_folder", "femnist", "openimage")},
        "google_speech": {"root": "ROOT/speech"}, "leaf": {"root": "ROOT/leaf"},
        "shakespeare": {"root": "ROOT", **_TEXTS}, "user_texts": {"root": "ROOT/shakespeare", "masked": 0.4, **_TEXTS},
        "stackoverflow_tags": {"root": "ROOT", "tags": 3, **_TEXTS},
        "table": {"root": "ROOT", "train": "train.csv", "test": "test.csv", "client": "client", **_TEXTS},
    },
    "devices": {"trace": {"path": "ROOT/devices.csv"}, **{name: {"ms_per_sample": 1.0, "kbit_per_s": 1e6} for name in ("lognormal", "phones")}},
    "local_dp": {"gaussian": {"clip": 0.1, "noise": 0.05, "randomness": "seed"}},
    "model": {"mlp": {"hidden": [6], "norm": "batch", "dropout": 0.2}, "convnet": {"norm": "batch"}, "thesis_mnist": {"hidden": [6, 6]},
              "lstm": {"embedding": 4, "width": 6, "dropout": 0.2}, "transformer": {"width": 8, "layers": 1, "heads": 2},
              "cifar_resnet": {"depth": 20, "width": 4}, "torchvision": {"name": "shufflenet_v2_x0_5"}},
    "optimizer": {"sgd": {"lr": 0.01, "momentum": 0.9, "weight_decay": 0.01}, "adam": {"lr": 0.01, "eps": 1e-4},
                  "adamw": {"lr": 0.01, "eps": 1e-4}, "adagrad": {"eps": 1e-4}, "rmsprop": {"lr": 0.002, "eps": 1e-4}},
    "partition": {name: {"min_samples": 4} for name in ("class_ratios", "dirichlet", "long_tail", "zipf")},
    "pre_aggregator": {"clip": {"c": 0.1}},
    "recipe": {"fedbabu": {"epochs": 1}, "fedrep": {"head_passes": 2}, "pfedme": {"inner_steps": 2, "personal_lr": 0.02}},
    "schedule": {"exponential": {"factor": 0.8, "step_every": 2}, "multistep": {"milestones": [1], "factor": 0.5}, "step": {"every": 2, "factor": 0.5}},
    "topology": {"social": {"name": "florentine_families"}},
}
"""Parameters that make a choice small, or make it act within a few steps. ROOT is the folder of `files.py`.

Adaptive optimizers get a large eps, or they would turn the rounding error of a zero gradient into a whole step.
"""

PARAMETERS_ACT = {"optimizer", "task"}
"""The groups whose default choice is not what a job without the key gets here."""

_DESCRIPTIVE = {"_target_", "_beside_", "_kuiper_", "_files_", "_suffixes_", "_samples_", "_classes_", "_requires_", "_most_", "_goes_with_"}
_PRESENCE = {"_central_dp_", "_clients_", "_image_", "_batch_norm_", "_draws_", "_per_node_"}
"""Metadata whose value only names a class, files, sizes or parameters."""


class Choice(NamedTuple):
    """One value of one key, as a spec writes it. `name` is empty if the key has no other."""

    key: str
    name: str
    value: Any
    feature: str

    @property
    def is_default(self) -> bool:
        return self.name == (VALUES[self.key].default if self.key in VALUES else registry.default(registry.table(self.key))) and self.key not in PARAMETERS_ACT

    @property
    def id(self) -> str:
        return f"{self.key}={self.name}" if self.name else self.key


def declared() -> list[Choice]:
    """Return every choice of job_conf. A key that lists no values and has none in this file gets the value None."""
    found = [each for group in FOLDERS for each in _of_group(group)]
    for key, declaration in VALUES.items():
        values = {name: name for name in declaration.choices} | {name: [name] for name in LISTS.get(key, ())}
        if declaration.kind == "bool":
            values = {"": not declaration.default}
        elif not values and key not in OWN and key != "pre_aggregator":
            values = {"": VALUES_OF.get(key)}
        found += [Choice(key, name, value, f"{key}={name}" if name else key) for name, value in values.items()]
    found.append(Choice("primary_metric", "nodes_weighted_mean", "nodes_weighted_mean", "primary_metric"))
    for key, parts in PARTS.items():
        found += [Choice(key, name, each | {"_target_": f"{__package__}.own_parts.{each['_target_']}"}, f"{key}={name}") for name, each in parts.items()]
    return found + [Choice(key, name, DERIVED, f"{key}={name}") for key, names in OWN.items() for name in names]


@functools.cache
def choices() -> dict[str, Choice]:
    """Return the choices that run here, by id."""
    return {each.id: each for each in declared() if each.id not in NOT_RUN}


def _of_group(group: str) -> list[Choice]:
    features, found = {}, []
    for name, conf in registry.table(group).items():
        feature = features.setdefault(json.dumps(_properties(group, conf), sort_keys=True), f"{group}={name}")
        found.append(Choice(group, name, {name: PARAMETERS.get(group, {}).get(name, {})}, feature))
    return found


def _properties(group: str, conf: dict[str, Any]) -> dict[str, Any]:
    found = {key: key in _PRESENCE or conf[key] for key in (*CARRIED, "_default_", "_refuses_") if key in conf and key not in _DESCRIPTIVE}
    if "_shape_" in found:
        found["_shape_"] = len(found["_shape_"])
    if "error_feedback" in conf:
        found["error_feedback"] = True
    return found | ({"_graph_": _graph_properties(conf)} if group == "topology" else {})


def _graph_properties(conf: dict[str, Any]) -> list[str]:
    """Algorithms declare what they need of a graph, and kuiper computes whether a graph has it."""
    from kuiper.errors import SpecError
    from kuiper.topology import Topology
    from kuiper.topology.needs import missing

    try:
        graph = Topology(registry.function(conf), WORKERS, 1, conf["weights"])
        return [need for need in METADATA["_graph_"].choices if not missing(graph, [need], "")[0]]
    except SpecError:  # a graph with a given number of nodes
        return ["given"]
