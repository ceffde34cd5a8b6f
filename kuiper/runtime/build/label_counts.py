"""Count the training samples of each class at each node, for the figure of a partition."""

from typing import Any

import numpy as np

from kuiper.learner import Batches

MAX_NODES, MAX_CLASSES = 50, 100


def label_counts(batches: Batches) -> dict[str, Any] | None:
    """Return the content of labels.json; None unless the targets are classes. Large jobs are sampled evenly."""
    data = batches.data
    if data.train.labels is None:
        return None
    labels, n = data.labels.cpu().numpy(), len(batches.sizes)
    total = max(data.classes, 2)  # a binary task has one output
    nodes, classes = _evenly(n, MAX_NODES), _evenly(total, MAX_CLASSES)
    held = (labels[batches.shard(node)] for node in nodes)
    return {
        "nodes": nodes,
        "classes": [str(data.names[at] if len(data.names) == total else at) for at in classes],
        "counts": [np.bincount(own[own >= 0], minlength=total)[classes].tolist() for own in held],
        "all_nodes": n,
        "all_classes": total,
    }


def _evenly(count: int, most: int) -> list[int]:
    return [round(at) for at in np.linspace(0, count - 1, min(count, most))]
