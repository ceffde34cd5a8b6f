"""Score a saved model with plain PyTorch. Of kuiper, this uses only the functions that build its models and load its data."""

from pathlib import Path

import torch

from kuiper import registry
from tests.combinations import own
from tests.combinations.jobs import Job
from tests.combinations.running import Outcome


def scores(job: Job, root: Path, weights: dict[str, torch.Tensor], byzantine: list[int]) -> dict[str, float]:
    """Return the loss and the task's primary metric of these weights on the job's test set."""
    of = Job.spec(job.changed(of=job.data), root)["job_conf"].get("of")
    source = {"seed": job.conf.get("data_seed", job.conf.get("seed", 1)), "of": of, "targets": registry.table("task")[job.task]["_targets_"]}
    data = own.dataset(**source)
    x, y = data["test"].tensors
    causal = job.task == "language" and job.declared("dataset").get("predict", "next") == "next"
    model = own.network(x.shape[1:], data["classes"], data.get("tokens", 0), job.task == "language", causal, job.model)
    model.load_state_dict(weights)
    clients = job.conf["num_workers"]
    parts = [slice(None)] if "dataset" in job.conf else [slice(c, None, clients) for c in range(clients) if c not in byzantine]
    name, metric = own.METRICS[job.task]
    with torch.no_grad():
        outputs = model.eval()(x)
    functions = {"loss": lambda *pair: own.loss(*pair, job.loss), name: metric}
    return {key: sum(float(function(own.logits(outputs)[part], y[part])) for part in parts) / len(parts) for key, function in functions.items()}


def recorded(job: Job, outcome: Outcome) -> list[dict[str, float]]:
    """Return the scores that model.json and metrics.jsonl each give for the saved model."""
    about = outcome.of("model.json")
    event = outcome.of("evaluation", about["step"])
    primary = "loss" if job.has("primary_metric", "task=custom") else own.METRICS[job.task][0]
    if "servers" in event:
        event = {primary: next(iter(event["servers"].values()))}
    elif "average_model" in event:
        event = {primary: event["average_model"]}
    if job.has("server_message=send") and all(name.startswith("nodes_") for name in about["scores"]):
        return [event]  # Only the clients' models are scored, and these jobs send each the server's.
    return [about["scores"], event]
