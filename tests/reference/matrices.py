"""Dense mixing matrices. Row i holds the weights with which node i averages; an edge j -> i is entry (i, j)."""

import networkx as nx
import numpy as np

IRREGULAR = nx.Graph([(0, 1), (0, 2), (0, 3), (0, 5), (1, 2), (2, 3), (3, 4), (4, 5), (5, 6), (6, 0)])
DIRECTED = nx.DiGraph([(0, 1), (1, 2), (2, 3), (3, 4), (4, 5), (5, 6), (6, 0), (0, 2), (0, 4), (1, 4), (5, 2)])
TREE = nx.Graph([(0, 1), (1, 2), (1, 3), (3, 4), (4, 5), (1, 6)])


def adjacency(graph: nx.Graph) -> np.ndarray:
    return nx.to_numpy_array(graph, sorted(graph), weight=None).T


def completed(weights: np.ndarray) -> np.ndarray:
    """Set the diagonal so that rows sum to 1."""
    return weights + np.diag(1 - weights.sum(1))


def metropolis(edges: np.ndarray) -> np.ndarray:
    return completed(edges / (1 + np.maximum.outer(edges.sum(1), edges.sum(1))))


def uniform(edges: np.ndarray) -> np.ndarray:
    return (edges + np.eye(len(edges))) / (1 + edges.sum(1, keepdims=True))


def column_stochastic(edges: np.ndarray) -> np.ndarray:
    return (edges + np.eye(len(edges))) / (1 + edges.sum(0, keepdims=True))


def lazy(matrix: np.ndarray) -> np.ndarray:
    return (np.eye(len(matrix)) + matrix) / 2
