"""Write the stored runs of a release with that release's own code.

    mkdir RELEASE && git archive COMMIT | tar -x -C RELEASE
    python -m tests.compat.make_runs RELEASE VERSION

0.1.0 is commit 8274e95, 0.2.0 is 391aecc, 0.3.0 is 25b73ab2, 0.4.0 is 3109a566, 0.5.0 is 7c185d81, 0.6.0 is 99d3f59d,
0.7.0 is 6949d91d, 0.8.0 is a37b4a05, 0.9.0 is 0adb0651, 0.10.0 is a99bac56, 0.11.0 is 1b3d72cc
and 0.12.0 is d30a3b4e.
0.2.0 needs tokenizers 1.0.0: install it with `pip install --target FOLDER`, and give FOLDER as a third argument.
0.4.0 needs Optuna, and all releases from 0.4.0 on need sshd. Those from 0.8.0 on need dp-accounting.
`clean` must not see other jobs, so on a shared machine use a shell from `unshare -pf --mount-proc`.

Two files are written to releases/VERSION. home.tar.xz is a user's home folder with specs, runs and the code that the
runs name. expected.json has the key paths of each `--json` answer and the evaluations of each run, for stopped runs
after the release itself has resumed them. Paths and the names of this machine are replaced by placeholders.
From 0.7.0 on, artifact.zip is the artifact of the study `published`. From 0.8.0 on, it also holds the study `defence`,
and the folder `former_host` has the files that described the run `moved` on its first host. From 0.11.0 on,
the artifact holds the study `script` too.
"""

import csv
import io
import json
import os
import pickle
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import yaml

from tests.cluster.lab import Lab
from tests.compat.stored import (
    FORMER_HOST,
    HOME,
    PYTHON,
    QUERIES,
    RELEASES,
    VERSIONS,
    is_shared_record,
    key_paths,
    unpack,
)

WORDS = ["the", "cat", "sat", "on", "a", "mat", "and", "dog", "ran", "home"]
FILES = {
    "specs/pausing.py": '''"""A constant schedule that holds a run after its fifth step, so that it is stopped at a known place."""
import os, pathlib, time

def pausing(step, steps):
    if step >= 5 and "PAUSED" in os.environ:
        pathlib.Path(os.environ["PAUSED"]).touch()
        time.sleep(600)
    return 1.0
''',
    "specs/groups/schedule/pausing.yaml": "_target_: pausing.pausing\n",
    "texts/tokenizer.json": json.dumps({
        "version": "1.0", "added_tokens": [], "pre_tokenizer": {"type": "Whitespace"},
        "model": {"type": "WordPiece", "unk_token": "?", "continuing_subword_prefix": "##",
                  "max_input_chars_per_word": 100, "vocab": {word: n for n, word in enumerate(["?", "##s", *WORDS])}},
    }),
    **{f"texts/{part}/{user}.txt": " ".join(WORDS[n * n * user % 10] + "s" * (n % 7 == 0) for n in range(80))
       for part, user in [("train", 1), ("train", 3), ("test", 7)]},
    **{f"tables/{part}.csv": "age,income,owns\n" + "".join(
        f"{20 + n * 7 % 50},{n * n % 31 / 4},{'yes' if n * 7 % 50 + n * n % 31 > 36 else 'no'}\n" for n in rows)
       for part, rows in [("train", range(80)), ("test", range(80, 110))]},
    "specs/plain.py": '''"""A model in plain PyTorch."""
from torch import nn

def network(width):
    return nn.Sequential(nn.Linear(4, width), nn.BatchNorm1d(width), nn.ReLU(), nn.Linear(width, 3))
''',
    "specs/own_training.py": '''"""A training step, two local updates and a metric in plain PyTorch."""
import torch
from torch.nn.functional import cross_entropy

def step(model, batch, smoothing=0.0):
    x, y = batch
    return {"loss": cross_entropy(model(x), y, label_smoothing=smoothing), "samples": len(y)}

def update(model, batches, optimizer):
    for x, y in batches:
        optimizer.zero_grad()
        cross_entropy(model(x), y).backward()
        optimizer.step()

def update_with_state(model, batches, optimizer, state):
    state["calls"] = state.get("calls", 0) + 1
    if "model" in state:
        with torch.no_grad():
            for name, parameter in model.named_parameters():
                parameter.lerp_(state["model"][name], 1 / state["calls"])
    update(model, batches, optimizer)
    state["model"] = model.state_dict()

def top_2(predictions, targets):
    return (predictions.topk(2).indices == targets[:, None]).any(1).float().mean()
''',
    "specs/own_server.py": '''"""Clients upload their mean input, and centre their inputs on the server's running mean of these."""
import torch
from torch.nn.functional import cross_entropy

def client(model, batches, optimizer, received, upload):
    for x, y in batches:
        optimizer.zero_grad()
        cross_entropy(model(x - received["centre"]), y).backward()
        optimizer.step()
    upload["mean"] = x.mean(0)

def server(model, clients, state):
    mean = torch.stack([client.upload["mean"] for client in clients]).mean(0)
    state["centre"] = state.get("centre", torch.zeros(4)).lerp(mean, 0.5)
    return {"norm": state["centre"].norm()}

def message(model, state):
    return {"centre": state.get("centre", torch.zeros(4))}
''',
    "specs/nested.py": '''"""Uploads and messages that are trees, and a server step that is a class with its own module and optimizer."""
import torch
from torch.nn.functional import cross_entropy

def client(model, batches, optimizer, received, upload):
    for x, y in batches:
        optimizer.zero_grad()
        cross_entropy(model(x - received["inputs"]["centre"]), y).backward()
        optimizer.step()
    upload["classes"] = {label: (x[y == label].sum(0), int((y == label).sum())) for label in y.unique().tolist()}
    upload["last"] = [{"x": x, "y": y.numpy()}, None, "batch"]

def server(model, clients, state):
    for client in clients:
        for label, (total, count) in client.upload["classes"].items():
            known, seen = state.setdefault("classes", {}).get(label, (0, 0))
            state["classes"][label] = (known + total, seen + count)
    state["centre"] = torch.stack([total / count for total, count in state["classes"].values()]).mean(0)

def message(model, state):
    return {"inputs": {"centre": state.get("centre", torch.zeros(4))}}

class LearnCentre:
    def __init__(self, lr):
        self.layer = torch.nn.Linear(1, 4)
        self.optimizer = torch.optim.Adam(self.layer.parameters(), lr)
        self.rounds = 0

    def __call__(self, model, clients, state):
        self.rounds += 1
        for client in clients:
            self.optimizer.zero_grad()
            (self.layer(torch.ones(1)) - client.upload["last"][0]["x"]).square().mean().backward()
            self.optimizer.step()
        state["centre"] = self.layer(torch.ones(1)).detach() / self.rounds
''',
    "specs/own_rounds.py": '''"""A local update with two passes, and peers that listen less to their neighbours in each round."""
from own_training import update

def two_passes(model, batches, optimizer):
    for _ in range(2):
        update(model, batches, optimizer)

def mix(model, neighbours, state):
    state["rounds"] = state.get("rounds", 0) + 1
    for name, parameter in model.named_parameters():
        parameter.data += sum(each.mixing_weight * (each.weights[name] - parameter.data) for each in neighbours) / state["rounds"]
''',
    "specs/own_objects.py": '''"""Nodes that keep values on `self`, on the model and in an argument, and a client that moves a partly frozen model."""
import copy
import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss
from own_training import update

class Client:
    def __init__(self):
        self.calls, self.counts, self.previous = 0, np.ones(3, np.float32), None

    def __call__(self, model, batches, optimizer):
        self.calls += 1
        for x, y in batches:
            self.counts += np.bincount(y.numpy(), minlength=3)
            loss = cross_entropy(model(x) + torch.from_numpy(np.log(self.counts)), y) / self.calls
            if self.previous is not None:
                loss = loss + mse_loss(model(x), self.previous(x).detach())
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
        self.previous = copy.deepcopy(model).eval()

class Peer:
    def __init__(self, args):
        self.args, self.rng, self.head = args, np.random.default_rng(0), nn.Linear(3, 3)
        self.head_optimizer = torch.optim.Adam(self.head.parameters(), 0.1)

    def __call__(self, model, batches, optimizer):
        self.args["weight"] *= 0.9
        model.scale = getattr(model, "scale", 1.0) + self.rng.random()
        self.model, self.optimizer = model, optimizer
        for x, y in batches:
            self.optimizer.zero_grad()
            self.head_optimizer.zero_grad()
            (self.args["weight"] * cross_entropy(self.head(self.model(x)) / model.scale, y)).backward()
            self.optimizer.step()
            self.head_optimizer.step()

def partly_frozen():
    return nn.Sequential(nn.Linear(4, 8).requires_grad_(False), nn.ReLU(), nn.Linear(8, 3))

def to_device(model, batches, optimizer, device):
    model.to(device)
    update(model, batches, optimizer)
''',
    "specs/stopping.py": '''"""A constant schedule that waits for `stop` during the fourth step, so that the default checkpoint is of that step."""
import os, pathlib, signal, time
from pausing import pausing

received = []

def stopping(step, steps):
    if step == 3 and "PAUSED" in os.environ and not received:
        handler = signal.signal(signal.SIGTERM, lambda number, frame: received.append(number))
        pathlib.Path(os.environ["PAUSED"]).touch()
        while not received:
            time.sleep(0.05)
        signal.signal(signal.SIGTERM, handler)
        signal.raise_signal(signal.SIGTERM)
    return pausing(step, steps)
''',
    "specs/own_sites.py": '''"""A client that keeps its optimizer, sites that disagree, weights for each client, and masks with unlabelled pixels."""
import torch
from torch.nn.functional import cross_entropy, one_hot
from torch.utils.data import DataLoader, TensorDataset
from own_training import update

class KeepsOptimizer:
    optimizer = None

    def __call__(self, model, batches, optimizer):
        if self.optimizer is None:
            self.optimizer = torch.optim.Adam(model.parameters(), optimizer.param_groups[0]["lr"])
        update(model, batches, self.optimizer)

def own_loader(model, batches, local_data, optimizer):
    update(model, DataLoader(local_data, 16), optimizer)

def sites(seed):
    draw = torch.Generator().manual_seed(seed)
    centres = 2 * torch.randn(3, 4, generator=draw)

    def samples(site, count):
        y = torch.randint(3, (count,), generator=draw)
        return TensorDataset(centres[y] + torch.randn(count, 4, generator=draw), (y + site) % 3)

    return [samples(site, 20 + 10 * site) for site in range(4)], [samples(site, 20) for site in range(4)]

def keep_models(model, clients, state):
    state.update({client.id: dict(client.weights) for client in clients})

def send_own_model(model, state, client, send):
    send.update(state.get(client, {}))

def masks():
    y = torch.randint(3, (60, 4, 4), generator=torch.Generator().manual_seed(0))
    x = one_hot(y, 3).permute(0, 3, 1, 2).float()
    y[:, 0] = 3
    return TensorDataset(x[:40], y[:40]), TensorDataset(x[40:], y[40:])
''',
    "specs/own_exchanges.py": '''"""Clients that report their loss before they train, and scale their step by its ratio to the mean."""
from torch.nn.functional import cross_entropy
from own_training import update

def client(model, batches, optimizer, exchange, state, received, upload):
    if exchange == 1:
        x, y = next(iter(batches))
        upload["loss"] = cross_entropy(model(x), y).detach()
        state["loss"] = (state.get("loss", upload["loss"]) + upload["loss"]) / 2
        return
    optimizer.param_groups[0]["lr"] = 0.05 * float(state["loss"] / received["mean"])
    update(model, batches, optimizer)

def server(model, clients, state, exchange):
    if exchange == 1:
        state["mean"] = sum(client.upload["loss"] for client in clients) / len(clients)

def message(model, state, exchange):
    return {} if exchange == 1 else {"mean": state["mean"]}
''',
    "specs/own_folder.py": '''"""Clients that keep their optimizers in files and have personal models, and data with unlabelled samples."""
import os
import torch
from torch.nn.functional import cross_entropy
from torch.utils.data import TensorDataset
from own_training import update

def optimizer_in_file(model, batches, node):
    optimizer = torch.optim.Adam(model.parameters(), 0.05)
    if os.path.exists(f"optimizer_{node}.pt"):
        optimizer.load_state_dict(torch.load(f"optimizer_{node}.pt"))
    update(model, batches, optimizer)
    torch.save(optimizer.state_dict(), f"optimizer_{node}.pt")

def personal(model, state):
    if "model" in state:
        model.load_state_dict(state["model"])

def unlabelled():
    x = torch.randn(120, 4, generator=torch.Generator().manual_seed(0))
    y = x[:, :3].argmax(1)
    y[::3] = -100
    return TensorDataset(x[:80], y[:80]), TensorDataset(x[80:], y[80:])

def summed(outputs, targets):
    return cross_entropy(outputs, targets, reduction="sum")

def upload_only(model, batches, upload):
    upload["mean"] = next(iter(batches))[0].mean(0)
''',
    "specs/main.py": '''"""A script that reads a file beside it, prints its scores and writes a file."""
import argparse, json, random

parser = argparse.ArgumentParser()
parser.add_argument("--seed", type=int)
random.seed(parser.parse_args().seed)
decay = json.load(open("settings.json"))["decay"]
for step in range(5):
    print(f"Round {step}: loss {decay**step + random.random() / 50:.4f}, accuracy {0.9 - decay**step / 2:.3f}")
open("done.txt", "w").write("done")
''',
    "specs/settings.json": '{"decay": 0.5}\n',
    "specs/groups/schedule/stopping.yaml": "_target_: stopping.stopping\n",
    **{f"tables/{part}_towns.csv": "age,town,owns\n" + "".join(
        f"{20 + n * 7 % 50 if n % 9 else 'NA'},{WORDS[n % 3]},{'yes' if n * 7 % 50 + n % 3 * 10 > 36 else 'no'}\n" for n in rows)
       for part, rows in [("train", range(80)), ("test", range(80, 110))]},
}
BASE = {
    "algorithm": "parameter_server", "num_workers": 4, "model": "softmax", "eval_interval": 2, "batch_size": 8,
    "dataset": {"synthetic": {"samples": 200, "test_samples": 50, "features": 4, "classes": 3}},
    "optimizer": {"sgd": {"lr": 0.05, "momentum": 0.9}},
}
STOPPED = {**BASE, "schedule": "pausing", "checkpoint_interval": 4}
FEDERATED = {"rounds": 8, "algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 2}}}
BATCH_NORM = {**BASE, **FEDERATED, "model": {"_target_": "plain.network", "width": 8}}
"""With the user's own step, 0.4.0 scored and saved this model with blank running statistics."""
NESTED = {**STOPPED, **FEDERATED, "local_update": {"_target_": "nested.client"}, "server_message": {"_target_": "nested.message"}}
SITES = {**BASE, **FEDERATED, "dataset": {"_target_": "own_sites.sites"}, "partition": "natural"}
STATISTICS = {**BATCH_NORM, "buffers": "aggregate"}
MASKS = {**BASE, **FEDERATED, "dataset": {"_target_": "own_sites.masks"}, "task": "segmentation",
         "model": {"_target_": "torch.nn.Conv2d", "in_channels": 3, "out_channels": 4, "kernel_size": 1},
         "loss": {"_target_": "torch.nn.CrossEntropyLoss", "ignore_index": 3}}
CASES = {
    # What 0.9.0 has corrected.
    "case_normalize": {**BASE, "steps": 4, "dataset": {"npz": {"path": "~/tables/images.npz", "augment": [
        {"_target_": "torchvision.transforms.Normalize", "mean": [0.5], "std": [0.25]}]}}},
    "case_peer_validation": {**BASE, "steps": 4, "algorithm": "d_psgd", "topology": "ring", "partition": "dirichlet",
                             "validation": 0.2, "client_holdout": 0.25},
    "case_own_loader": {**BASE, **FEDERATED, "devices": "lognormal", "local_update": {"_target_": "own_sites.own_loader"}},
    # What 0.10.0 corrects, each beside a job that was right.
    "case_stale": {**STATISTICS, "algorithm": {"fedbuff": {"buffer": 2, "concurrency": 4, "local_steps": 2}}, "devices": "lognormal"},
    "case_fresh": {**STATISTICS, "algorithm": {"fedbuff": {"buffer": 2, "concurrency": 2, "local_steps": 2}}},
    "case_unequal_steps": {**SITES, "model": STATISTICS["model"], "buffers": "aggregate",
                           "algorithm": {"fednova": {"clients_per_round": 4, "local_epochs": 1}}},
    "case_equal_steps": {**STATISTICS, "algorithm": {"fednova": {"clients_per_round": 4, "local_epochs": 1}}},
    "case_sent": {**SITES, "server_update": {"_target_": "own_sites.keep_models"},
                  "server_message": {"_target_": "own_sites.send_own_model"}},
    "case_ignored_by_loss": MASKS,
    "case_ignored_by_task": {**MASKS, "task": {"segmentation": {"ignore_index": 3}}},
    "case_tuned": {**SITES, "algorithm": {"ditto": {"clients_per_round": 4, "local_steps": 2}}, "validation": 0.2},
}
CASES["case_sent_statistics"] = CASES["case_sent"] | {"model": STATISTICS["model"]}
KEPT = {**BASE, "checkpoint_interval": 4}
STEPS = {**KEPT, "steps": 8}
ATTACKED = {**STEPS, "num_workers": 7, "num_byzantine": 2, "attack": "sign_flip", "aggregator": "median"}
COHORT = {"clients_per_round": 2, "local_steps": 2, "overcommit": 1}
ROUNDS = {**KEPT, "rounds": 8, "algorithm": {"fedavg": COHORT}}
OWN_SITES = {"dataset": SITES["dataset"], "partition": "natural"}
PRIVATE = {**ROUNDS, "algorithm": {"fedavg": COHORT | {"weighting": "uniform"}}}
DEFAULTS = {
    # Each leaves out a key whose default 0.12.0 changes.
    "default_overcommit": {**ROUNDS, **FEDERATED, "devices": "lognormal"},
    "default_fednova_work": {**ROUNDS, "algorithm": {"fednova": {"clients_per_round": 2, "overcommit": 1}}},
    "default_local_only": {**ROUNDS, "num_workers": 12, "algorithm": {"local_only": {"local_steps": 2, "overcommit": 1}}, "client_holdout": 0.25},
    "default_other_algorithm": ROUNDS,
    "default_split": {**ROUNDS, "dataset": SITES["dataset"]},
    "default_own_samples": {**ROUNDS, **OWN_SITES, "local_update": {"_target_": "own_sites.own_loader"}},
    "default_buffers": {**ROUNDS, "model": BATCH_NORM["model"], "local_update": {"_target_": "own_training.update"}},
    "default_scored_samples": {**STEPS, **OWN_SITES, "algorithm": "no_comm"},
    "default_selector": {**ROUNDS, "num_workers": 10, "num_byzantine": 2, "attack": "sign_flip", "aggregator": "median",
                         "algorithm": {"fedavg": COHORT | {"clients_per_round": 5}}},
    "default_gossip_f": {**ATTACKED, "num_workers": 10, "algorithm": "robust_gossip", "topology": "ring", "aggregator": "clipped_gossip"},
    **{f"default_{name}": {**ATTACKED, "aggregator": name} for name in ("centered_clipping", "clip_noise", "rfa")},
    "default_clip": {**ATTACKED, "pre_aggregator": ["clip"]},
    "default_bucketing": {**STEPS, "num_workers": 8, "aggregator": "median", "pre_aggregator": ["bucketing"]},
    "default_sign_majority": {**ROUNDS, "aggregator": "sign_majority"},
    **{f"default_{name}": {**ATTACKED, "attack": name} for name in ("alie", "min_max", "min_sum")},
    "default_local_dp": {**PRIVATE, "local_dp": "gaussian"},
    "default_central_dp": {**PRIVATE, "central_dp": {"gaussian": {"noise": 0.3}}},
    # Each leaves out a key for which 0.12.0 asks.
    "default_multistep": {**STEPS, "schedule": "multistep"},
    "default_diloco": {**BASE, "steps": 8, "algorithm": "diloco"},
    "default_compressor": {**STEPS, "algorithm": "choco", "topology": "ring"},
}
CORRECTED = {
    # What 0.12.0 corrects.
    "case_ignored_labels": {**STEPS, "dataset": {"_target_": "own_folder.unlabelled"},
                            "model": {"_target_": "torch.nn.Linear", "in_features": 4, "out_features": 3}},
    "case_summed_loss": {**STEPS, "loss": {"_target_": "own_folder.summed"}},
    "case_unchanged_weights": {**ROUNDS, "local_update": {"_target_": "own_folder.upload_only"}, "server_update": {"_target_": "own_server.server"}},
    "case_robust_buffers": {**ATTACKED, "model": BATCH_NORM["model"], "buffers": "aggregate", "aggregator": "trimmed_mean"},
    "case_personal_backdoor": {**ROUNDS, "algorithm": {"fedper": COHORT}, "client_holdout": 0.25, "num_byzantine": 1, "dataset": "digits",
                               "attack": {"backdoor": {"target": 2, "patches": [[0, 0, 2, 1]]}}, "model": {"mlp": {"hidden": [8]}}},
}
WORK_FOLDER = {
    "script": {"seed": [1, 2], "script": {"command": "python main.py", "flags": {"seed": "${seed}"},
                                          "scores": ["Round {step+1}: loss {loss}, accuracy {top_1*100}"]}},
    "state_in_files": {**ROUNDS, "local_update": {"_target_": "own_folder.optimizer_in_file"}},
    "personal_samples": {**STOPPED, **FEDERATED, **OWN_SITES, "own_samples": True, "personal_model": {"_target_": "own_folder.personal"},
                         "local_update": {"_target_": "own_training.update_with_state"}},
}
JOBS: dict[str, dict[str, Any]] = {
    **WORK_FOLDER,  # A script gets a copy of all specs, so it comes before `moved`, whose spec has paths of this machine.
    "compared": {**BASE, "steps": 4},  # It reuses the runs of `script`, and `study` reuses its other runs.
    "finished": {**BASE, "steps": 8, "num_byzantine": 1, "attack": "sign_flip"},
    "study": {**BASE, "steps": 4, "seed": [1, 2]},
    "byzantine": {**STOPPED, "steps": 8, "worker_momentum": 0.9, "num_byzantine": 1, "attack": "mimic",
                  "aggregator": "centered_clipping", "pre_aggregator": ["nnm"]},
    "synchronous": {**STOPPED, "steps": 8, "algorithm": "all_reduce", "optimizer": "adam"},
    "federated": {**STOPPED, **FEDERATED, "devices": "lognormal", "partition": "dirichlet"},
    "gossip": {**STOPPED, "steps": 8, "algorithm": "elastic_gossip"},
    "tokenizer": {**STOPPED, "steps": 8, "num_workers": 2, "model": "bigram", "dataset": {"user_texts": {
        "root": "~/texts", "tokenizer": "~/texts/tokenizer.json", "predict": "next", "length": 4}}},
    "table": {**STOPPED, "steps": 8, "dataset": {"table": {
        "root": "~/tables", "train": "train.csv", "test": "test.csv", "label": "owns"}}},
    "personalised": {**STOPPED, "rounds": 8, "algorithm": {"fedper": {"clients_per_round": 2, "local_steps": 2}},
                     "model": {"mlp": {"hidden": [8]}}, "client_holdout": 0.25},
    "pytorch": {**STOPPED, "steps": 8, "model": {"_target_": "plain.network", "width": 8},
                "loss": {"_target_": "torch.nn.CrossEntropyLoss", "label_smoothing": 0.1},
                "optimizer": {"_target_": "torch.optim.RAdam", "lr": 0.05}},
    "train_step": {**STOPPED, "steps": 8, "task": "classification", "metrics": {"top_2": {"_target_": "own_training.top_2"}},
                   "train_step": {"_target_": "own_training.step", "smoothing": 0.1}},
    "local_update": {**STOPPED, **FEDERATED, "local_update": {"_target_": "own_training.update_with_state"}},
    "batchnorm_train_step": {**BATCH_NORM, "task": "classification", "train_step": {"_target_": "own_training.step"}},
    "batchnorm_local_update": {**BATCH_NORM, "local_update": {"_target_": "own_training.update"}},
    "categorical": {**BASE, "steps": 8, "dataset": {"table": {
        "root": "~/tables", "train": "train_towns.csv", "test": "test_towns.csv", "label": "owns",
        "categorical": ["town"], "missing": "median"}}},
    "parent": {**BASE, "steps": 2, "num_byzantine": 1, "attack": "sign_flip", "checkpoint_interval": 2},
    "search": {**BASE, "steps": 8, "validation": 0.2},
    "moved": {**STOPPED, "steps": 8, "worker_momentum": 0.9},
    "uploads": {**STOPPED, **FEDERATED, "local_update": {"_target_": "own_server.client"},
                "server_update": {"_target_": "own_server.server"}, "server_message": {"_target_": "own_server.message"}},
    "race": {**BASE, "steps": 8, "validation": 0.2},
    "reused": {**BASE, "steps": 4, "seed": [1, 2]},
    "recover": {**STOPPED, "steps": 8, "worker_momentum": 0.5},
    "nested_uploads": {**NESTED, "server_update": {"_target_": "nested.server"}, "num_byzantine": 1, "attack": "sign_flip"},
    "server_class": {**NESTED, "server_update": {"_target_": "nested.LearnCentre", "lr": 0.1}},
    "gossip_period": {**STOPPED, "steps": 8, "algorithm": {"d_psgd": {"period": 3}}, "topology": "ring",
                      "local_update": {"_target_": "own_training.update_with_state"}},
    "peer_update": {**STOPPED, "steps": 8, "algorithm": {"d_psgd": {"local_steps": 2}}, "topology": "ring",
                    "local_update": {"_target_": "own_training.update"}, "peer_update": {"_target_": "own_rounds.mix"}},
    "published": {**BATCH_NORM, "seed": [1, 2], "devices": "lognormal", "local_update": {"_target_": "own_rounds.two_passes"}},
    "client_attributes": {**STOPPED, **FEDERATED, "model": {"_target_": "plain.network", "width": 8}, "buffers": "aggregate",
                          "local_update": {"_target_": "own_objects.Client"}},
    "peer_attributes": {**STOPPED, "steps": 8, "algorithm": {"d_psgd": {"local_steps": 2}}, "topology": "ring",
                        "local_update": {"_target_": "own_objects.Peer", "args": {"weight": 2.0}}},
    "frozen_to_device": {**STOPPED, "rounds": 8, "algorithm": {"fedavg": {"clients_per_round": 3, "local_steps": 2, "overcommit": 1, "weighting": "uniform"}},
                         "model": {"_target_": "own_objects.partly_frozen"}, "central_dp": {"gaussian": {"noise": 0.3}},
                         "task": "classification", "local_update": {"_target_": "own_objects.to_device", "device": "cpu"}},
    "default_checkpoints": {**BASE, **FEDERATED, "schedule": "stopping", "devices": "lognormal",
                            "local_update": {"_target_": "own_objects.Client"}},
    "defence": {**BASE, "steps": 4, "validation": 0.2, "aggregator": "median", "primary_metric": "loss"},
    "kept_optimizer": {**STOPPED, **FEDERATED, "local_update": {"_target_": "own_sites.KeepsOptimizer"}},
    **CASES,
    "exchanges": {**STOPPED, "rounds": 8, "algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 2, "exchanges": 2}},
                  "local_update": {"_target_": "own_exchanges.client"}, "server_update": {"_target_": "own_exchanges.server"},
                  "server_message": {"_target_": "own_exchanges.message"}},
    "asynchronous_messages": {**NESTED, "algorithm": {"fedbuff": {"buffer": 2, "concurrency": 4, "local_steps": 2}},
                              "devices": "lognormal", "server_update": {"_target_": "nested.server"}},
    "asynchronous_attributes": {**STOPPED, "rounds": 8, "algorithm": {"fedbuff": {"buffer": 2, "concurrency": 4, "local_steps": 2}},
                                "devices": "lognormal", "local_update": {"_target_": "own_objects.Client"}},
    **DEFAULTS,
    **CORRECTED,
}
PROJECT = {
    "carried": {**STOPPED, "steps": 8, "dataset": {"table": {"root": "tables", "train": "train.csv", "test": "test.csv", "label": "owns"}}},
    "seeds": {**BASE, "steps": 4, "seed": [1, 2], "model": {"_target_": "plain.network", "width": 8}},
}
"""From 0.6.0 on, the folder `project` has these jobs, which were submitted before it was renamed."""
FORK = "fork parent -o job_name=fork -o steps=8 -o optimizer.lr=0.2 -o schedule=pausing"
SEARCH = {"space": {"optimizer.lr": {"log": [0.001, 0.1]}}, "trials": 3, "halving": {"factor": 2}, "by": "validation_loss"}
RACE = {"grid": {"seed": [1, 2]}, "search": {"space": SEARCH["space"], "trials": 3, "race": True, "by": "validation_loss"}}
DEFENCE = {
    "grid": {"num_byzantine": [0, 1, 2], "attack": ["sign_flip", "ipm"]},
    "search": {"space": SEARCH["space"], "trials": 2, "by": "validation_loss", "worst_over": "attack", "tune_on": {"num_byzantine": [1]}},
}
"""Its cells without attackers are merged, and those with two are beyond the median's bound."""
OWN_OBJECTS = ("client_attributes", "peer_attributes", "frozen_to_device", "default_checkpoints")
FINISHED = ("finished", "study", "batchnorm", "categorical", "parent", "race", "reused", "published", "defence", "case_", "script",
            "state_in_files", "compared", *DEFAULTS)
"""The names of the runs that are stored after their end begin with these. All others have a checkpoint of step 4."""
SINCE = {"tokenizer": "0.2.0", "table": "0.3.0", "personalised": "0.3.0", "pytorch": "0.3.0", **dict.fromkeys([
    "train_step", "local_update", "batchnorm_train_step", "batchnorm_local_update", "categorical", "parent", "fork",
    "search", "moved"], "0.4.0"), **dict.fromkeys(["uploads", "race", "reused", "recover"], "0.5.0"),
    **dict.fromkeys(["nested_uploads", "server_class", "gossip_period"], "0.6.0"),
    **dict.fromkeys(["peer_update", "published"], "0.7.0"), **dict.fromkeys([*OWN_OBJECTS, "defence"], "0.8.0"),
    **dict.fromkeys(["kept_optimizer", *CASES], "0.9.0"),
    **dict.fromkeys(["exchanges", "asynchronous_messages", "asynchronous_attributes"], "0.10.0"),
    **dict.fromkeys([*WORK_FOLDER, *DEFAULTS, *CORRECTED], "0.11.0"), "compared": "0.12.0"}
"""The first release that can run a job."""
UNTIL = dict.fromkeys(["search", "default_multistep", "default_diloco", "default_compressor"], "0.11.0")
"""The last release that accepts a job."""
PROCESSES = {"ps_ip": "localhost", "worker_ips": ["localhost:1"]}
REAL = ("gossip", "moved", "recover", "default_local_dp", "default_central_dp")


def releases_with(name: str) -> list[str]:
    """Return the releases that have stored a job."""
    return VERSIONS[VERSIONS.index(SINCE.get(name, VERSIONS[0])) : VERSIONS.index(UNTIL.get(name, VERSIONS[-1])) + 1]


def spec_of(name: str, conf: dict[str, Any], version: str) -> dict[str, Any]:
    if name == "byzantine" and VERSIONS.index(version) < VERSIONS.index("0.12.0"):
        conf = conf | {"algorithm": {"parameter_server": {"worker_momentum": conf["worker_momentum"]}}}
        del conf["worker_momentum"]
    spec = {"job_name": name, "log_path": "~/logs", "allow": ["pausing"], "limits": {"grace": "1s"},
            **(PROCESSES if name in REAL else {"mode": "simulate"}), "job_conf": conf}
    if name == "pytorch":
        spec["allow"] += ["plain", "torch.nn", "torch.optim"]
    if "train_step" in conf or "local_update" in conf:
        spec["allow"] += ["plain", "own_training"]
    if name == "search":
        spec["study"] = {"search": SEARCH}
    if name == "uploads":
        spec["allow"] += ["own_server"]
    if name in ("nested_uploads", "server_class", "asynchronous_messages"):
        spec["allow"] += ["nested"]
    if name in ("peer_update", "published"):
        spec["allow"] += ["own_rounds"]
    if name == "exchanges":
        spec["allow"] += ["own_exchanges"]
    if name in (*OWN_OBJECTS, "asynchronous_attributes"):
        spec["allow"] += ["own_objects", "stopping"]
    if name == "kept_optimizer" or name in CASES:
        spec["allow"] += ["plain", "own_sites", "torch.nn", "torchvision.transforms"]
    if name == "case_tuned":
        spec["study"] = {"grid": {"algorithm.proximal_mu": [0.01, 5], "seed": [1, 2]}, "tune": {"over": "algorithm.proximal_mu"}}
    if name == "default_checkpoints":  # It needs time for its checkpoint.
        del spec["limits"]
    if name == "defence":
        spec["study"] = DEFENCE
    if name == "race":
        spec["study"] = RACE
    if name == "recover":
        spec["recover"] = True
    if name == "tokenizer":
        spec["setup_commands"] = ['export PYTHONPATH="$PYTHONPATH${LIBRARIES:+:$LIBRARIES}"']
    if SINCE.get(name) == "0.11.0":
        spec["allow"] += ["plain", "own_training", "own_sites", "own_server", "own_folder", "torch.nn"]
    if name == "default_other_algorithm":
        spec["study"] = {"methods": {"FedAvg": {}, "FedProx": {"algorithm": "fedprox"}}}
    if name == "compared":
        spec["study"] = {"methods": {"Ours": {}, "Theirs": {"script": WORK_FOLDER["script"]["script"]}}, "grid": {"seed": [1, 2]}}
    if name == "script":
        del spec["mode"], spec["allow"]
    return spec


def main(release: Path, version: str, home: Path, libraries: list[str]) -> None:
    shutil.copytree(release / "kuiper", home / "checkout" / "kuiper")
    for name, text in FILES.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(text)
    images, labels = np.random.default_rng(0).random((40, 1, 4, 4), np.float32), np.arange(40) % 2
    np.savez(home / "tables" / "images.npz", x_train=images[:32], y_train=labels[:32], x_test=images[32:], y_test=labels[32:])
    env = {"PATH": os.environ["PATH"], "HOME": str(home), "PYTHONPATH": str(home / "checkout"), "LIBRARIES": ":".join(libraries)}

    def kuiper(command: str, folder: Path = home, **more: str) -> Any:
        if folder != home:  # the answers in the home folder must not depend on the project
            more["XDG_STATE_HOME"] = str(home / "project_state")
        done = subprocess.run([sys.executable, "-m", "kuiper.cli", *command.split(), "--json"],
                              cwd=folder, env=env | more, capture_output=True, text=True)
        assert done.returncode == 0 or "nothing" in command, (command, done.stdout, done.stderr)
        return json.JSONDecoder().raw_decode(done.stdout)[0]

    def hold(name: str, command: str, folder: Path = home) -> Any:
        """Run a command that starts a job, and stop the job where its schedule holds it."""
        paused = home / f"{name}.paused"
        answer = kuiper(command, folder, PAUSED=str(paused))
        until(paused.exists, lambda: kuiper(f"status {name}", folder))
        kuiper(f"stop {name}", folder)
        paused.unlink()
        return answer

    def write(name: str, spec: dict[str, Any]) -> None:
        (home / "specs" / f"{name}.yml").write_text(yaml.safe_dump(spec, sort_keys=False))

    def move(spec: dict[str, Any]) -> str:
        """Start a job on another host, move it to this machine, and return the address of that host."""
        lab = Lab.up(home / "lab", 1)
        try:
            [host], known = lab.hosts, home / ".local" / "state" / "kuiper" / "known_hosts"
            known.parent.mkdir(parents=True, exist_ok=True)
            known.write_text(lab.known_hosts())
            there = {"host": host.address, "port": host.port}
            write("moved", spec | {
                "ps_ip": [there], "worker_ips": [dict(there)], "exp_path": "~/kuiper", "auth": {"ssh_private_key": str(lab.key)},
                "setup_commands": [f"test ! -e {lab.folder} || export PAUSED={home}/moved.paused"]})
            hold("moved", "submit specs/moved.yml")
            for path in Path(host.home).glob("kuiper/runs/moved/*/description.json"):
                (kept := home / "former_host" / path.parent.name).mkdir(parents=True)
                shutil.copy(path, kept)
                shutil.copy(path.with_name("config.yaml"), kept)
            hold("moved", "resume moved -o ps_ip=localhost -o worker_ips=[localhost:1]")
        finally:
            lab.down()
        return host.address

    def rename_project() -> None:
        """Start a project's jobs and rename its folder. Then resume one job, and add a seed to the study."""
        folder = shutil.copytree(home / "specs", home / "draft", ignore=shutil.ignore_patterns("*.yml"))
        shutil.copytree(home / "tables", folder / "tables")
        for name, conf in PROJECT.items():
            spec = {"job_name": name, "mode": "simulate", "allow": ["pausing", "plain"], "limits": {"grace": "1s"}, "job_conf": conf}
            (folder / f"{name}.yml").write_text(yaml.safe_dump(spec, sort_keys=False))
        hold("carried", "submit carried.yml", folder)
        kuiper("submit seeds.yml", folder)
        kuiper("wait seeds", folder)
        folder = folder.rename(home / "project")
        hold("carried", "resume carried", folder)
        kuiper("submit seeds.yml -o seed=[1,2,3]", folder)
        kuiper("wait seeds", folder)

    jobs = {name: conf for name, conf in JOBS.items() if version in releases_with(name)}
    stopped = [name for name, conf in jobs.items() if conf.get("schedule") in ("pausing", "stopping")]
    answers, hosts = {}, {}
    for name, conf in jobs.items():
        spec = spec_of(name, conf, version)
        write(name, spec)
        if name == "moved":
            hosts[move(spec)] = FORMER_HOST
        elif name in stopped:
            answers["submit"] = hold(name, f"submit specs/{name}.yml")
        elif name == "search":  # `wait` would continue it past its rung
            kuiper("submit specs/search.yml")
            until(lambda: all(job["state"] == "STOPPED" for job in kuiper("status search")), lambda: kuiper("status search"))
        else:
            kuiper(f"submit specs/{name}.yml")
            kuiper(f"wait {name}")
        if name == "reused":  # It has taken two runs from `study`, and now adds a third seed.
            write(name, spec | {"job_conf": conf | {"seed": [1, 2, 3]}})
            kuiper("submit specs/reused.yml")
            kuiper("wait reused")
    if "parent" in jobs:
        answers["fork"] = hold("fork", FORK)
        stopped.append("fork")
    folders = ["specs", "logs", *(["checkout"] if version == "0.1.0" else ["texts", "tables", "former_host"])]
    if "nested_uploads" in jobs:
        rename_project()
        folders.append("project")
    pack(home, folders, RELEASES / version / "home.tar.xz", hosts)
    answers |= {command: kuiper(command) for command in QUERIES[version]}
    if "published" in jobs:
        newest = next(name for name in ("scripts.zip", "both.zip", "paper.zip") if (home / name).exists())
        shutil.copy(home / newest, RELEASES / version / "artifact.zip")
    for name in stopped:
        answers["resume"] = kuiper(f"resume {name}")
        kuiper(f"wait {name}")
    if "search" in jobs:
        answers["wait search"] = kuiper("wait search")
    expected = {"evaluations": evaluations(home)}
    if "defence" in jobs:
        expected["defence"] = list(csv.DictReader((home / "defence.csv").read_text().splitlines()))
    if "project" in folders:
        kuiper("resume carried", home / "project")
        kuiper("wait carried", home / "project")
        expected["project"] = evaluations(home / "project")
    answers["retry"] = kuiper("retry finished")
    kuiper("wait finished")
    expected["json"] = {name: " | ".join(sorted(key_paths(one))) for name, one in answers.items()}
    if "frozen_to_device" in jobs:  # A private fork skips the noise that its parent has used, so it differs from a resume.
        expected["forks"] = {"frozen_to_device": fork_stored_run(release, version, "frozen_to_device")}
    (RELEASES / version / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")


def fork_stored_run(release: Path, version: str, name: str) -> dict[str, list[float]]:
    """Fork a run of the archive with the release's code, and return the fork's evaluations."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        unpack(version, Path(home))
        env = {"PATH": os.environ["PATH"], "HOME": home, "PYTHONPATH": str(release.resolve())}
        for command in (f"fork {name} -o job_name=child", "wait child"):
            subprocess.run([sys.executable, "-m", "kuiper.cli", *command.split()], cwd=home, env=env, check=True)
        return evaluations(Path(home))["child"]


def evaluations(project: Path) -> dict[str, dict[str, list[float]]]:
    records = [pickle.loads(path.read_bytes()) for path in sorted(project.glob("logs/**/training_perf"))]
    keys = ("round", "clock", "loss", "top_1: ", "bytes_in", "bytes_out")
    return {perf["job_name"]: {key: [entry.get(key) for entry in perf["perf"].values()] for key in keys} for perf in records}


def until(done: Callable[[], bool], describe: Callable[[], Any]) -> None:
    deadline = time.monotonic() + 180
    while not done():
        assert time.monotonic() < deadline, describe()
        time.sleep(0.2)


def pack(home: Path, folders: list[str], archive: Path, hosts: dict[str, str]) -> None:
    """Archive some folders without keys, caches, owners, times and anything that names this machine."""
    placeholders = {str(home): HOME, sys.executable: PYTHON, platform.platform(): "Linux", platform.node(): "host",
                    Path("/proc/sys/kernel/random/boot_id").read_text().strip(): "boot",
                    Path("/etc/machine-id").read_text().strip(): "machine", **hosts}
    with tarfile.open(archive, "w:xz", preset=9) as tar:
        for path in sorted(path for folder in folders for path in (home / folder).rglob("*")):
            if not path.is_file() or {"tls", "__pycache__", ".kernels"} & set(path.parts):
                continue
            data = path.read_bytes()
            is_code = {".code", "checkout"} & set(path.parts) and not is_shared_record(str(path))
            if not is_code and path.suffix not in (".checkpoint", ".state", ".safetensors", ".npz") and path.name != "training_perf":
                for text, placeholder in placeholders.items():
                    data = re.sub(rf"(?<!\w){re.escape(text)}(?!\w)".encode(), placeholder.encode(), data)
            if path.name == "training_perf":  # A pickle stores the length of each string.
                data = data.replace(bytes(home), b"/elsewhere".ljust(len(bytes(home)), b"_"))
            assert not any(text.encode() in data for text in (str(home), sys.prefix, "PRIVATE KEY-----\n")), path
            entry = tarfile.TarInfo(str(path.relative_to(home)))
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(Path(sys.argv[1]), sys.argv[2], Path(folder), sys.argv[3:])
