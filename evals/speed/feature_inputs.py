"""The inputs of `evals.speed.features`. Each function writes an input of size n to the working directory."""

import json
import os
import pickle
import subprocess
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pandas as pd
import torch
from PIL import Image

import kuiper
from evals.speed.everyday import KUIPER

MODEL = {"mlp": {"hidden": [8]}}
SCRIPT = """
for step in $(seq 50); do echo "Round $step acc 0.$((step + 10))$1$2"; done
"""
METHOD = """
import torch
from torch.nn import functional as F

def client(model, batches, exchange, state, received, upload):
    x, y = next(iter(batches))
    loss = F.cross_entropy(model(x), y)
    if exchange == 1:
        upload["loss"] = loss.detach()
        return None
    loss.backward()
    torch.optim.SGD(model.parameters(), 0.1 / float(received["mean"])).step()
    return loss

def server(model, clients, state, exchange):
    if exchange == 1:
        state["mean"] = sum(client.upload["loss"] for client in clients) / len(clients)

def message(model, state, exchange):
    return {} if exchange == 1 else {"mean": state["mean"]}
"""
SLURM = {
    "sbatch": """for script; do :; done
name=$(sed -n 's/^#SBATCH --job-name=//p' "$script" | tr -d "\\"'")
echo "$$|$name|PENDING||Priority" >> "$(dirname "$0")/queue"; echo $$""",
    "squeue": 'cat "$(dirname "$0")/queue" 2>/dev/null; true',
    **dict.fromkeys(("sacct", "scancel", "scontrol", "sinfo", "srun"), "true"),
}
"""Stand-ins for Slurm's commands. Jobs stay in the queue."""


def write_spec(conf: dict[str, Any], **more: Any) -> None:
    Path("job.yml").write_text(json.dumps({"job_name": "job", "mode": "simulate", "job_conf": conf, **more}))


def synchronous(**changes: Any) -> dict[str, Any]:
    return {"algorithm": "parameter_server", "num_workers": 2, "dataset": "iris", "model": MODEL, "steps": 2} | changes


def federated(clients: int, cohort: int = 10, **changes: Any) -> dict[str, Any]:
    data = {"synthetic": {"samples": 4 * clients, "test_samples": 100}}
    algorithm = {"fedavg": {"clients_per_round": cohort, "local_steps": 1}}
    conf = {"algorithm": algorithm, "num_workers": clients, "dataset": data, "model": MODEL, "batch_size": 4}
    return conf | {"rounds": 20} | changes


def script(**flags: Any) -> dict[str, Any]:
    Path("main.sh").write_text(SCRIPT)
    scores = ["Round {step} acc {top_1*100}", "acc {validation_top_1*100}"]
    return {"script": {"command": "sh main.sh ${seed}", "flags": flags, "scores": scores}}


def finish() -> None:
    subprocess.run([*KUIPER, "submit", "job.yml", "--follow"], check=True)


def use_stand_in_slurm() -> None:
    os.environ["PATH"] = str(Path("slurm").absolute()) + os.pathsep + os.environ["PATH"]


def draws() -> np.random.Generator:
    return np.random.default_rng(0)


def long_run(n: int) -> None:
    write_spec(synchronous(steps=n, eval_interval=5))
    kuiper.simulate("job.yml", in_process=True)


def many_runs(n: int) -> None:
    write_spec(script(), study={"grid": {"seed": list(range(n))}})
    finish()


def race(n: int) -> None:
    search = {"space": {"script.flags.rate": {"log": [0.01, 1]}}, "trials": n + 1, "race": True}
    write_spec(script(rate=1), study={"grid": {"seed": [1, 2]}, "search": search})


def methods(n: int) -> None:
    scripts = {f"Script {number}": script(number=number) for number in range(n)}
    write_spec(federated(10), study={"methods": {"FedAvg": {}, **scripts}})


def slurm_study(n: int) -> None:
    Path("slurm").mkdir()
    for name, text in SLURM.items():
        Path("slurm", name).write_text(f"#!/bin/sh\n{text}\n")
        Path("slurm", name).chmod(0o755)
    study = {"on_workers": True, "grid": {"seed": list(range(n))}}
    write_spec(synchronous(), study=study, launcher={"slurm": {"time": "1h", "memory": "4G"}})


def grid(n: int) -> None:
    write_spec(synchronous(model="mlp", dataset="digits"), study={"grid": {"num_workers": list(range(2, n + 2))}})


def device_trace(n: int) -> None:
    speeds = draws().uniform(1, 5000, (2, n)).round(2)
    pd.DataFrame({"client": range(n), "computation": speeds[0], "communication": speeds[1]}).to_csv(
        "in.csv", index=False
    )
    write_spec(federated(100, devices={"trace": {"path": "in.csv"}}))


def availability_trace(n: int) -> None:
    starts = np.arange(n) % 10 * 8640 + draws().integers(0, 4000, n)
    columns = {"client": np.arange(n) // 10, "active": starts, "inactive": starts + 4000, "finish_time": 86400}
    pd.DataFrame(columns).to_csv("in.csv", index=False)
    write_spec(federated(n // 10, availability={"trace": {"path": "in.csv"}}))


def client_map(n: int) -> None:
    clients = draws().permutation(n) // 50
    pd.DataFrame({"client_id": clients, "sample_index": range(n)}).to_csv("in.csv", index=False)
    data = {"synthetic": {"samples": n, "features": 2}}
    write_spec(federated(n // 50, dataset=data, partition={"client_map": {"path": "in.csv"}}))


def class_counts(n: int) -> None:
    columns = {"client_id": np.arange(n) // 5, "label_name": (np.arange(n) % 5 * 4 + draws().integers(0, 4, n))}
    pd.DataFrame(columns | {"samples": draws().integers(1, 50, n)}).to_csv("in.csv", index=False)


def graph_file(n: int) -> None:
    nx.write_edgelist(nx.random_regular_graph(6, n, seed=0), "in.txt", data=False)
    write_spec(federated(n, algorithm="d_psgd", rounds=None, steps=2, topology={"file": {"path": "in.txt"}}))


def dirichlet(n: int) -> None:
    data = {"synthetic": {"samples": 100 * n, "features": 2}}
    write_spec(federated(n, dataset=data, partition="dirichlet"))


def numeric_table(n: int) -> None:
    frame = pd.DataFrame(draws().normal(size=(n, 10)).round(4)).add_prefix("x")
    frame.assign(town=draws().choice(list("abcdef"), n), label=np.arange(n) % 3).to_csv("in.csv", index=False)
    pd.read_csv("in.csv", nrows=100).to_csv("test.csv", index=False)
    write_spec(synchronous(dataset={"table": {"train": "in.csv", "test": "test.csv", "categorical": ["town"]}}))


def trained_on_table(n: int) -> None:
    numeric_table(1000)
    kuiper.simulate("job.yml", in_process=True)
    numeric_table(n)


def text_table(n: int) -> None:
    texts = [" ".join(f"w{word}" for word in words) for words in draws().zipf(1.3, (n, 20))]
    frame = pd.DataFrame({"text": texts, "label": np.arange(n) % 3})
    frame.to_csv("in.csv", index=False)
    frame[:100].to_csv("test.csv", index=False)
    data = {"table": {"train": "in.csv", "test": "test.csv", "text": "text"}}
    write_spec(synchronous(dataset=data, model="bag_of_words"))


def openimage(n: int) -> None:
    Image.fromarray(draws().integers(0, 255, (40, 40, 3), dtype=np.uint8)).save("one.jpg")
    picture = Path("one.jpg").read_bytes()
    for part, count in (("train", n), ("test", 10)):
        Path("images", part).mkdir(parents=True)
        for number in range(count):
            Path("images", part, f"{part}{number}__{'abc'[number % 3]}.jpg").write_bytes(picture)
    Path("images/classTags").write_text("a\nb\nc\n")
    Path("clients.pickle").write_bytes(pickle.dumps({f"train{number}": number // 10 for number in range(n)}))
    data, partition = {"openimage": {"root": "./images", "size": 32}}, {"client_map": {"path": "clients.pickle"}}
    write_spec(federated(n // 10, 5, dataset=data, partition=partition, selector="oort"), data=["images"])


def csv_results(n: int) -> None:
    index = pd.MultiIndex.from_product([list("ABCDE"), range(4), range(n // 20)], names=["method", "seed", "round"])
    pd.DataFrame({"accuracy": draws().uniform(50, 90, n).round(2)}, index).to_csv("in.csv")


def saved_model(n: int) -> None:
    conf = synchronous(model={"mlp": {"hidden": [1000, n // 1000]}}, num_workers=1, steps=1)
    write_spec(conf, job_name="parent")
    torch.save(kuiper.simulate("job.yml", in_process=True).model().state_dict(), "weights.pt")


def oort(n: int) -> None:
    write_spec(federated(n, 50, selector="oort", devices="phones", availability="diurnal"))


def central_dp(n: int) -> None:
    algorithm = {"fedavg": {"clients_per_round": 5, "local_steps": 1, "weighting": "uniform"}}
    privacy = {"gaussian": {"epsilon": 4}}
    write_spec(federated(100, algorithm=algorithm, rounds=n, eval_interval=5, central_dp=privacy))


def local_dp(n: int) -> None:
    write_spec(federated(100, 5, rounds=n, eval_interval=5, local_dp="gaussian"))


def exchanges(n: int) -> None:
    Path("method.py").write_text(METHOD)
    functions = {"local_update": "client", "server_update": "server", "server_message": "message"}
    own = {key: {"_target_": f"method.{name}"} for key, name in functions.items()}
    algorithm = {"fedavg": {"clients_per_round": n, "local_steps": 1, "exchanges": 2}}
    write_spec(federated(n, algorithm=algorithm, rounds=2, **own), allow=["method"])


def fedbuff(n: int) -> None:
    algorithm = {"fedbuff": {"concurrency": n // 2, "buffer": 10, "local_steps": 1, "max_staleness": n}}
    write_spec(federated(n, algorithm=algorithm, rounds=50, devices="phones"))


def batch_norm(n: int) -> None:
    algorithm, model = {"fedbn": {"clients_per_round": n, "local_steps": 1}}, {"mlp": {"hidden": [16], "norm": "batch"}}
    write_spec(federated(n, algorithm=algorithm, model=model, rounds=2, client_holdout=0.25))


def attacked(n: int) -> None:
    defence = {"aggregator": "median", "attack": "optimal_alie", "num_byzantine": 2}
    write_spec(synchronous(num_workers=10, model={"mlp": {"hidden": [100, n // 100]}}, steps=5, **defence))


def tensorboard(n: int) -> None:
    write_spec(synchronous(steps=n, eval_interval=5, tracker="tensorboard"))


def wandb(n: int) -> None:
    write_spec(synchronous(steps=n, eval_interval=5, tracker={"wandb": {"mode": "offline"}}))


def nothing(n: int) -> None:
    pass
