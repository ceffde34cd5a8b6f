"""Run a spec in this process, and give references the same data, batches and initial model."""

from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np

from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.record.metrics import read_metrics
from kuiper.runtime.build_steps import build_job
from kuiper.runtime.process import Process

N, FEATURES, CLASSES, BATCH, STEPS, LR, DECAY, SEED = 7, 4, 3, 4, 6, 0.3, 0.8, 3
BASE = {
    "num_workers": N, "model": "softmax", "batch_size": BATCH, "seed": SEED, "eval_interval": 1, "engine": "sequential",
    "dataset": {"synthetic": {"samples": 140, "test_samples": 60, "features": FEATURES, "classes": CLASSES, "noise": 2.0}},
    "partition": {"dirichlet": {"alpha": 1.0, "rounding": "up"}}, "optimizer": {"sgd": {"lr": LR}},
    "schedule": {"exponential": {"factor": DECAY}}, "save_model": "none",
}
"""Non-IID shards of unequal sizes, and a learning rate that changes at every step."""
UNEQUAL_DEVICES = {"lognormal": {"kbit_per_s": 1e15}}
"""Only compute takes time."""


def lr(step: int) -> float:
    return LR * DECAY ** (step - 1)


class Simulation:
    """A finished run of softmax regression.

    Attributes:
        evaluated: every model that the run evaluated, in order.
    """

    def __init__(self, folder: Path, conf: dict[str, Any], resume: bool = False) -> None:
        length = {} if "rounds" in conf else {"steps": STEPS}
        config = compose(load({"job_name": "job", "mode": "simulate", "job_conf": BASE | length | conf}))
        (folder / "ps").mkdir(parents=True, exist_ok=resume)
        (folder / "config.yaml").write_text(dump(config))
        process = Process(config, folder, 0, resume=resume)
        self.folder, self.evaluated = folder, []

        def watched(settings: Any, site: Any, local: Any, outputs: Any) -> Any:
            self.learner, evaluate = local.learner, local.learner.evaluate
            self.learner.evaluate = lambda theta: self.evaluated.append(theta.double().numpy()) or evaluate(theta)
            return build_job(settings, site, local, outputs)

        with process.recorder, mock.patch("kuiper.runtime.process.build_job", watched):
            process.run()
        self.ms_per_sample = process.settings.clock().profiles.ms_per_sample
        self.start = self.evaluated[0]
        self.starts = np.tile(self.start, (N, 1))
        self.samples = self.learner.samples(np.arange(config["conf"]["num_workers"]))

    def events(self, kind: str) -> list[dict[str, Any]]:
        return [line for line in read_metrics(self.folder / "ps" / "metrics.jsonl") if line["event"] == kind]

    def loss_and_gradient(self, x: np.ndarray, node: int, batch: int) -> tuple[float, np.ndarray]:
        """Compute the cross-entropy on one batch of a node, and its gradient in closed form."""
        return self.loss_and_gradient_on(x, self.learner.batches.indices(np.array([node]), batch).ravel())

    def loss_and_gradient_on(self, x: np.ndarray, index: np.ndarray) -> tuple[float, np.ndarray]:
        inputs = self.learner.data.train_x[index].double().numpy()
        targets = np.eye(CLASSES)[self.learner.data.train_y[index].numpy()]
        logits = inputs @ x[:-CLASSES].reshape(CLASSES, FEATURES).T + x[-CLASSES:]
        log_p = logits - np.logaddexp.reduce(logits, axis=1, keepdims=True)
        error = (np.exp(log_p) - targets) / len(index)
        return -(log_p * targets).sum(1).mean(), np.concatenate([(error.T @ inputs).ravel(), error.sum(0)])

    def gradient(self, x: np.ndarray, node: int, batch: int) -> np.ndarray:
        return self.loss_and_gradient(x, node, batch)[1]

    def gradients(self, x: np.ndarray, batch: int) -> np.ndarray:
        """Return the gradients (N, d) of all nodes at one model (d,), or each at its own (N, d)."""
        return np.stack([self.gradient(one, node, batch) for node, one in enumerate(np.broadcast_to(x, self.starts.shape))])
