"""The backdoor defences in plain NumPy, written from their definitions. FLAME uses scikit-learn's HDBSCAN."""

import math

import numpy as np
from sklearn.cluster import HDBSCAN
from sklearn.metrics.pairwise import cosine_distances, cosine_similarity


def clipped_mean(updates: np.ndarray, bound: float) -> np.ndarray:
    return np.mean([u if np.linalg.norm(u) <= bound else u * bound / np.linalg.norm(u) for u in updates], axis=0)


def flame_cluster(models: np.ndarray) -> list[int]:
    clusters = HDBSCAN(min_cluster_size=len(models) // 2 + 1, min_samples=1, allow_single_cluster=True, metric="precomputed", copy=True)
    return np.flatnonzero(clusters.fit_predict(cosine_distances(models)) == 0).tolist()


def flame(updates: np.ndarray, models: np.ndarray) -> np.ndarray:
    """Without its noise."""
    return clipped_mean(updates[flame_cluster(models)], np.median(np.linalg.norm(updates, axis=1)))


def rlr(updates: np.ndarray, threshold: int) -> np.ndarray:
    return np.where(np.abs(np.sign(updates).sum(0)) >= threshold, 1, -1) * updates.mean(0)


def fltrust(updates: np.ndarray, root: np.ndarray) -> np.ndarray:
    trust = np.maximum(cosine_similarity(updates, root[None])[:, 0], 0)
    units = updates / np.linalg.norm(updates, axis=1, keepdims=True)
    return np.linalg.norm(root) * trust @ units / trust.sum() if trust.any() else 0 * root


def running_statistics(rows: np.ndarray, f: int, accepted: list[int], trusted: np.ndarray | None = None) -> np.ndarray:
    """The median of all rows needs an honest majority."""
    if 2 * f < len(rows):
        return np.median(rows, 0)
    return np.median(rows[accepted], 0) if trusted is None else trusted


class FoolsGold:
    def __init__(self) -> None:
        self.sums: dict[int, np.ndarray] = {}

    def __call__(self, updates: np.ndarray, clients: list[int]) -> np.ndarray:
        for client, update in zip(clients, updates, strict=True):
            self.sums[client] = self.sums.get(client, 0) + update
        c = cosine_similarity([self.sums[client] for client in clients])
        np.fill_diagonal(c, 0)
        v = c.max(1)
        for i, j in np.ndindex(c.shape):
            if v[i] < v[j]:
                c[i, j] *= v[i] / v[j]
        w = np.clip(1 - c.max(1), 0, 1)
        w = [min(one / w.max(), 0.99) for one in w]
        w = np.array([min(max(math.log(one / (1 - one)) + 0.5, 0), 1) if one else 0 for one in w])
        return w @ updates / w.sum()
