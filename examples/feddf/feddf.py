"""FedDF: Lin et al., "Ensemble Distillation for Robust Model Fusion in Federated Learning", NeurIPS 2020.

The server starts from the average of the clients' models, and trains it on unlabelled public data to predict like their
ensemble. The number of steps is fixed here; the paper stops early on a validation set.
"""

import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.func import functional_call
from torch.nn import functional as F
from torch.utils.data import TensorDataset


def digits():
    """Return scikit-learn's digits in three disjoint parts: training, test and public."""
    images, labels = load_digits(return_X_y=True)
    x, y = torch.tensor(images, dtype=torch.float32) / 16, torch.tensor(labels)
    order = torch.randperm(len(x), generator=torch.Generator().manual_seed(0))
    return [TensorDataset(x[part], y[part]) for part in order.tensor_split((1000, 1400))]


def load():
    return digits()[:2]


def public_images():
    return digits()[2].tensors[0]


def network(width=64):
    return nn.Sequential(nn.Linear(64, width, bias=False), nn.BatchNorm1d(width), nn.ReLU(), nn.Linear(width, 10))


def server(model, clients, global_model, public, steps=20, batch_size=128, lr=0.001):
    """Minimize the KL divergence from the softmax of the clients' mean logits."""
    public = public.to(next(model.parameters()).device)
    with torch.no_grad():
        logits = torch.stack([functional_call(global_model.eval(), dict(each.weights), public) for each in clients])
    targets = logits.mean(0).softmax(1)
    optimizer = torch.optim.Adam(model.parameters(), lr)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, steps)
    model.train()
    for _ in range(steps):
        batch = torch.randperm(len(public))[:batch_size]
        loss = F.kl_div(model(public[batch]).log_softmax(1), targets[batch], reduction="batchmean")
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        schedule.step()
    return {"divergence": loss.item()}
