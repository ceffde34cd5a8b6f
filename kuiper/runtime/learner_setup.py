"""Prepare PyTorch and the learner of a process."""

from __future__ import annotations

from pathlib import Path

import torch

from kuiper.attacks.adversary import Adversary
from kuiper.data.digest import split_digest
from kuiper.learner import Learner
from kuiper.learner.device import configure_kernels
from kuiper.learner.module.tensors import frozen_digest
from kuiper.record.atomic import write_json
from kuiper.record.labels import LABELS
from kuiper.results.starting import TRYING, announce
from kuiper.runtime.build import Builder
from kuiper.runtime.build.label_counts import label_counts
from kuiper.runtime.checks.self_check import checked_learner
from kuiper.runtime.run_data import RunData


def configure_torch(builder: Builder, device: str) -> None:
    """Apply the job's settings for threads and GPU kernels."""
    torch.set_num_threads(builder.conf["threads"])
    torch.autograd.set_multithreading_enabled(False)  # backward() runs on one device
    if device != "cpu":
        configure_kernels(builder.values.tf32, builder.values.cudnn_benchmark, builder.values.deterministic)


def build_learner(
    builder: Builder, adversary: Adversary, device: str, trains: bool, data: RunData, folder: Path
) -> Learner:
    """Build the learner, with the self-check if the process trains, and note its data and frozen weights in `data`."""
    dataset = builder.dataset()
    if key := builder.user_step and builder.user_step.facts.key:
        announce(folder, f"{TRYING} of your {key}")
    if trains:
        learner = checked_learner(builder, adversary, device, dataset, folder)
    else:
        learner = builder.learner(adversary, device, dataset)
    data.hold(builder.digests, builder.form, frozen_digest(learner.model.module, learner.model.frozen))
    data.hold_split(split_digest(learner.batches.samples, learner.batches.starts))
    return learner


def write_label_counts(builder: Builder, learner: Learner, folder: Path) -> None:
    """Write labels.json, unless the clients keep their data or have no classes."""
    if not builder.values.client_dataset and (counts := label_counts(learner.batches)):
        write_json(folder / LABELS, counts)
