"""Measure the conditions that are fixed before the first step: the split, the scored samples and the initial model."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.evaluation import digest
from kuiper.algorithms.peers import PeerAlgorithm
from kuiper.data.silos import ClientData
from kuiper.data.source import digest_of
from kuiper.learner import Batches
from kuiper.learner.evaluation.local_samples import local_samples
from kuiper.learner.personal import PersonalLearner

_MOST_NODES = 1000  # whose classes are counted


def initial_conditions(algorithm: Algorithm, digests: Mapping[str, str], frozen: str) -> dict[str, Any]:
    """Return the `conditions` of the `start` event, given the digests of the dataset and of the frozen tensors."""
    job, learner = algorithm.job, algorithm.job.learner
    batches, model, honest = learner.batches, learner.model, job.nodes[algorithm.honest(job.nodes)]
    honest = honest if len(honest) else job.nodes
    sizes, noise = batches.sizes[honest], batches.label_noise
    theta = learner.with_initial(job.theta) if isinstance(learner, PersonalLearner) else job.theta
    selector = getattr(algorithm, "selector", None)
    uses_utility = getattr(algorithm, "guided", False) and getattr(selector, "_reads_utility", True)
    scored, own_metrics = _scored(algorithm, honest, digests), getattr(model.task, "_user_metrics", None)
    if own_metrics is not None and own_metrics.evaluate is not None:
        scored["scored_samples"] = None  # The function may score a part of its batches, or other data.
    return {
        "split": split_digest(digests, batches),
        "smallest": int(sizes.min()),
        "median": float(np.median(sizes)),
        "largest": int(sizes.max()),
        "main_class": _main_class(batches, honest),
        "noisy_nodes": len(noise),
        "label_noise": sum(noise.values()) / max(1, len(noise)),
        **scored,
        "initial_model": digest_of(digest(theta[: model.parameters]), frozen),
        "trained": model.parameters,
        "private": model.parameters - learner.parameters,
        "frozen": sum(each.numel() for name, each in model.module.named_parameters() if name not in model.trainable),
        "utility": ("mean loss" if model.step.facts.key else "loss of each sample") if uses_utility else "none",
        "compute_factor": model.step.facts.compute_factor,
        "round": algorithm.round_conditions.usual,
    }


def split_digest(digests: Mapping[str, str], batches: Batches) -> str:
    """Return a digest of each node's training samples."""
    return digest_of(digests.get("train"), batches.sizes, batches.samples.astype(np.int64, copy=False))


def _main_class(batches: Batches, nodes: np.ndarray) -> float | None:
    """Return the median share of a node's most frequent class. Clients with their own data keep their labels."""
    if isinstance(batches.data, ClientData) or batches.data.train.labels is None:
        return None
    labels, some = batches.data.labels.cpu().numpy(), nodes[:: -(-len(nodes) // _MOST_NODES)]
    held = (labels[batches.shard(node)] for node in some)
    return float(np.median([np.unique(own, return_counts=True)[1].max() / own.size for own in held]))


def _scored(algorithm: Algorithm, nodes: np.ndarray, digests: Mapping[str, str]) -> dict[str, Any]:
    """Describe the samples from which the primary metric comes."""
    job, data = algorithm.job, algorithm.job.learner.data
    plan = job.node_scoring.plan
    if not plan.client_mean and plan.has_common_set:
        return {"scored": digests.get("test"), "scored_samples": len(data.test), "scored_on": "common"}
    nodes = algorithm.observed(0) if isinstance(algorithm, PeerAlgorithm) and job.own_models else nodes
    most = job.node_scoring.most_nodes if plan.client_mean else len(nodes)
    part, indices, _ = local_samples(data, job.learner.batches, nodes, most)
    return {
        "scored": digest_of(*digests.values(), part, *indices.values()),
        "scored_samples": sum(map(len, indices.values())),
        "scored_on": part,
    }
