"""Three hospitals with private, imbalanced tables, cut from scikit-learn's breast cancer data."""

import numpy as np
import torch
from sklearn.datasets import load_breast_cancer
from sklearn.model_selection import train_test_split
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, WeightedRandomSampler


def read_table(client):
    """Stand in for a hospital's own file. Hospital k keeps one in 2 (k + 1) of its malignant cases."""
    features, benign = load_breast_cancer(return_X_y=True)
    rows = np.split(np.arange(len(benign)), [130, 300])[client]
    malignant = rows[benign[rows] == 0][:: 2 * (client + 1)]
    rows = np.concatenate([rows[benign[rows] == 1], malignant])
    return features[rows], 1 - benign[rows]


def load(client):
    features, labels = read_table(client)
    train, test = train_test_split(np.arange(len(labels)), test_size=0.3, stratify=labels, random_state=0)
    x = torch.tensor((features - features[train].mean(0)) / features[train].std(0), dtype=torch.float32)
    y = torch.tensor(labels, dtype=torch.float32)
    balanced = WeightedRandomSampler(1 / np.bincount(labels[train])[labels[train]], len(train))
    return DataLoader(TensorDataset(x[train], y[train]), sampler=balanced), TensorDataset(x[test], y[test])


def network():
    return nn.Sequential(nn.Linear(30, 16), nn.ReLU(), nn.Linear(16, 1))
