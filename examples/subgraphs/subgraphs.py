"""Node classification with one graph per client: FedAvg on a GCN (Kipf and Welling, ICLR 2017).

A client's samples are the indices and labels of its labelled vertices, so the server weights clients by their number.
The graph itself stays whole, and may have any size. kuiper's argument `node` is the client's id.

The layer takes the arguments of PyTorch Geometric's GCNConv, which can replace it.
"""

from functools import cache

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

FEATURES, CLASSES = 16, 4


@cache
def read_graph(client):
    """Stand in for a client's own file. Features are noisy, and most edges join vertices of one class."""
    generator, size = torch.Generator().manual_seed(client), 120 + 40 * client
    y = torch.randint(CLASSES, (size,), generator=generator)
    x = F.one_hot(y, FEATURES) + torch.randn(size, FEATURES, generator=generator)
    probability = torch.where(y[:, None] == y, 32 / size, 2 / size)
    edges = torch.bernoulli(probability, generator=generator).triu(1)
    return x, (edges + edges.T).nonzero().T, y


def load(client):
    """Return the training and test vertices."""
    _, _, y = read_graph(client)
    train, test = torch.arange(len(y)).tensor_split([len(y) // 4])
    return TensorDataset(train, y[train]), TensorDataset(test, y[test])


class GCNConv(nn.Linear):
    def forward(self, x, edge_index):
        loops = torch.arange(len(x), device=x.device).expand(2, -1)
        source, target = torch.cat([edge_index, loops], 1)
        scale = x.new_zeros(len(x)).index_add(0, target, x.new_ones(len(target))).rsqrt()[:, None]
        return super().forward(scale * torch.zeros_like(x).index_add(0, target, (scale * x)[source]))


class GCN(nn.Module):
    def __init__(self, width=32):
        super().__init__()
        self.first, self.second = GCNConv(FEATURES, width), GCNConv(width, CLASSES)

    def forward(self, x, edge_index):
        return self.second(self.first(x, edge_index).relu(), edge_index)


def predict(model, client, vertices):
    x, edge_index, _ = read_graph(client)
    return model(x.to(vertices.device), edge_index.to(vertices.device))[vertices]


def step(model, batch, node):
    vertices, y = batch
    return F.cross_entropy(predict(model, node, vertices), y)


def evaluate(model, batches, node):
    vertices, y = map(torch.cat, zip(*batches, strict=True))
    logits = predict(model, node, vertices)
    return {"loss": F.cross_entropy(logits, y), "top_1": 100 * (logits.argmax(1) == y).float().mean()}
