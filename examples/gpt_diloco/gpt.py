"""A small character-level GPT that computes its own loss, for DiLoCo (Douillard et al. 2023).

The text is generated: sums such as "three plus four is seven." The answer can only be predicted through attention.
"""

import random

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

NUMBERS = ["zero", "one", "two", "three", "four", "five", "six", "seven", "eight"]
ALPHABET = " .abcdefghijklmnopqrstuvwxyz"


def load(length=32, train_samples=2000, test_samples=200):
    """Return a training and a test set of (characters, next characters)."""
    generator = random.Random(0)

    def dataset(samples):
        size, text = samples * (length + 1), ""
        while len(text) < size:
            a, b = generator.randrange(5), generator.randrange(5)
            text += f"{NUMBERS[a]} plus {NUMBERS[b]} is {NUMBERS[a + b]}. "
        ids = torch.tensor([ALPHABET.index(character) for character in text[:size]]).view(samples, length + 1)
        return TensorDataset(ids[:, :-1], ids[:, 1:])

    return dataset(train_samples), dataset(test_samples)


class Block(nn.Module):
    def __init__(self, width, heads):
        super().__init__()
        self.heads = heads
        self.qkv = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width, bias=False))
        self.projection = nn.Linear(width, width)
        self.mlp = nn.Sequential(
            nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width)
        )

    def forward(self, x):
        query, key, value = self.qkv(x).unflatten(-1, (3, self.heads, -1)).permute(2, 0, 3, 1, 4)
        attended = F.scaled_dot_product_attention(query, key, value, is_causal=True)
        x = x + self.projection(attended.transpose(1, 2).flatten(2))
        return x + self.mlp(x)


class GPT(nn.Module):
    """Returns the logits and the loss: the cross entropy plus a z-loss, which keeps the logits from drifting."""

    def __init__(self, length=32, width=32, heads=4, layers=2, z_loss=0.0001):
        super().__init__()
        self.z_loss = z_loss
        self.characters, self.positions = nn.Embedding(len(ALPHABET), width), nn.Embedding(length, width)
        self.blocks = nn.Sequential(*(Block(width, heads) for _ in range(layers)), nn.LayerNorm(width))
        self.head = nn.Linear(width, len(ALPHABET), bias=False)
        self.head.weight = self.characters.weight
        for embedding in (self.characters, self.positions):
            nn.init.normal_(embedding.weight, std=0.1)

    def forward(self, ids, targets):
        logits = self.head(self.blocks(self.characters(ids) + self.positions.weight[: ids.shape[1]]))
        loss = F.cross_entropy(logits.flatten(0, 1), targets.flatten())
        return logits, loss + self.z_loss * logits.logsumexp(-1).square().mean()


def adamw(model, lr, weight_decay):
    """Return AdamW with weight decay on the matrices only."""
    matrices = [parameter for parameter in model.parameters() if parameter.dim() >= 2]
    others = [parameter for parameter in model.parameters() if parameter.dim() < 2]
    groups = [{"params": matrices, "weight_decay": weight_decay}, {"params": others, "weight_decay": 0.0}]
    return torch.optim.AdamW(groups, lr, betas=(0.9, 0.95))
