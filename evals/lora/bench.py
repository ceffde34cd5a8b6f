"""Time and bytes of a federated LoRA round of configs/banking77_lora.yml, beside a hand-written peft loop.

python evals/lora/bench.py [--rounds 6] [--repeats 3] [--out evals/lora/results.md]
"""

from __future__ import annotations

import argparse
import csv
import platform
import statistics
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch

from kuiper import __version__
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.files.user_paths import data_folder
from kuiper.models.pretrained.checkpoint import library, quiet
from kuiper.record.metrics import read_metrics
from kuiper.runtime.process import Process

HERE = Path(__file__).resolve().parent
SPEC = HERE.parents[1] / "configs" / "banking77_lora.yml"
TIME_LIMIT, BYTES_LIMIT = 1.1, 1.02
"""The script exits with 1 if a ratio is larger."""


def kuiper_rounds(config: Mapping[str, Any]) -> tuple[list[float], float]:
    """Simulate the job. Return the seconds of each round but the first, and the bytes of a round in both directions."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "ps").mkdir()
        process = Process(config, Path(folder), 0)
        with process.recorder:
            process.run()
        steps = [event for event in read_metrics(process.recorder.metrics.path) if event["event"] == "step"]
    moved = statistics.mean(step["bytes_in"] + step["bytes_out"] for step in steps)
    return np.diff([step["time"] for step in steps]).tolist(), moved


def peft_rounds(conf: Mapping[str, Any], rows: list[dict[str, str]]) -> tuple[list[float], int]:
    """Run FedAvg by hand. Return the seconds of each round but the first, and the number of trainable values."""
    transformers, peft = library("transformers"), library("peft")
    name, lora, algorithm = conf["model"]["name"], conf["model"]["lora"], conf["algorithm"]
    classes, numbers = np.unique([row["category"] for row in rows], return_inverse=True)
    tokenize = transformers.AutoTokenizer.from_pretrained(name)
    options = {"padding": True, "truncation": True, "max_length": conf["dataset"]["length"], "return_tensors": "pt"}
    tokens, labels = tokenize([row["text"] for row in rows], **options), torch.from_numpy(numbers)
    settings = {key: float(value) for key, value in conf["model"]["config"].items()}
    base = transformers.AutoModel.from_pretrained(name, **settings)
    head = torch.nn.Linear(base.config.hidden_size, len(classes))
    adapter = {"r": lora["r"], "lora_alpha": lora["alpha"], "target_modules": lora["targets"]}
    model = peft.get_peft_model(base, peft.LoraConfig(**adapter)).train()
    trainable = [parameter for parameter in (*model.parameters(), *head.parameters()) if parameter.requires_grad]
    server = [parameter.detach().clone() for parameter in trainable]
    rng = np.random.default_rng(conf["seed"])
    shards, ends = np.array_split(rng.permutation(len(rows)), conf["num_workers"]), []
    for _ in range(conf["rounds"]):
        trained = []
        for client in rng.choice(len(shards), algorithm["clients_per_round"], replace=False):
            for parameter, value in zip(trainable, server, strict=True):
                parameter.data.copy_(value)
            optimizer = torch.optim.AdamW(trainable, lr=conf["optimizer"]["lr"])
            for batch in rng.choice(shards[client], (algorithm["local_steps"], conf["batch_size"]), replace=False):
                longest = tokens["attention_mask"][batch].sum(1).max()
                inputs = {key: value[batch, :longest] for key, value in tokens.items()}
                mask = inputs["attention_mask"][..., None]
                pooled = (model(**inputs).last_hidden_state * mask).sum(1) / mask.sum(1)
                torch.nn.functional.cross_entropy(head(pooled), labels[batch]).backward()
                optimizer.step()
                optimizer.zero_grad()
            trained.append([parameter.detach().clone() for parameter in trainable])
        server = [torch.stack(values).mean(0) for values in zip(*trained, strict=True)]
        ends.append(time.time())
    return np.diff(ends).tolist(), sum(map(torch.numel, trainable))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="per run, at least 2; the first is not timed")
    parser.add_argument("--repeats", type=int, default=3, help="runs of each side, in turns")
    parser.add_argument("--out", type=Path, default=HERE / "results.md")
    arguments = parser.parse_args()
    train = data_folder(None) / "banking77" / "train.csv"
    if not train.exists():
        parser.error(f"there is no {train}; run `python manager.py download {SPEC}`")
    with train.open(newline="", encoding="utf-8") as stream:
        rows = list(csv.DictReader(stream))
    torch.set_num_threads(1)
    ours, theirs = list[float](), list[float]()
    with tempfile.TemporaryDirectory() as folder, quiet():
        test = Path(folder, "test.csv")  # evaluation is not timed
        test.write_text(f"text,category\nhello,{rows[0]['category']}\n")
        overrides = [f"rounds={arguments.rounds}", f"eval_interval={arguments.rounds}", f"dataset.test={test}"]
        for seed in range(arguments.repeats):
            spec = load(SPEC, [*overrides, f"seed={seed}", "device=cpu", "save_model=none"], simulate=True)
            config = compose(spec, simulate=True)
            seconds, moved = kuiper_rounds(config)
            ours += seconds
            seconds, values = peft_rounds(config["conf"], rows)
            theirs += seconds
    payload = 2 * config["conf"]["algorithm"]["clients_per_round"] * 4 * values
    own, other = statistics.median(ours), statistics.median(theirs)
    versions = ", ".join(f"{name} {library(name).__version__}" for name in ("torch", "transformers", "peft"))
    report = (
        "# Federated LoRA round: results\n\n"
        "| per round | kuiper | baseline | ratio |\n|---|---|---|---|\n"
        f"| seconds, against the peft loop | {own:.2f} | {other:.2f} | {own / other:.2f} |\n"
        f"| bytes, against the {values:,} trainable values | {moved:,.0f} | {payload:,} | {moved / payload:.4f} |\n\n"
        f"Medians of {len(ours)} rounds on one thread ({platform.machine()}, "
        f"{torch.backends.cpu.get_cpu_capability()}); kuiper {__version__}, {versions}.\n"
    )
    arguments.out.write_text(report)
    print(report)
    return int(own / other > TIME_LIMIT or moved / payload > BYTES_LIMIT)


if __name__ == "__main__":
    raise SystemExit(main())
