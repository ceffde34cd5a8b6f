"""FLoRA: Wang et al., "FLoRA: Federated Fine-Tuning Large Language Models with Heterogeneous Low-Rank Adaptations",
NeurIPS 2024.

Clients train LoRA adapters of different ranks. The server folds the weighted mean of their products into the frozen
weights, and starts a new adapter. A small random network stands in for a pretrained one. All ranks share one scaling.

kuiper counts more traffic than the paper, which sends only factors. The folded weights are `running_buffers`, so they
travel to each client and back, and so do the factors at the largest rank. That is 23,632 values each way, of which
4,688 are factors.
"""

import math

import torch
from peft import LoraConfig, get_peft_model
from peft.tuners.lora import LoraLayer
from torch import nn
from torch.nn import functional as F


def network(shape, classes, rank=8, width=256):
    base = nn.Sequential(nn.Flatten(), nn.Linear(math.prod(shape), width), nn.ReLU(), nn.Linear(width, classes))
    return get_peft_model(base, LoraConfig(r=rank, lora_alpha=2 * rank, target_modules=["1", "3"]))


def lora_layers(model):
    return {name: layer for name, layer in model.named_modules() if isinstance(layer, LoraLayer)}


def client(model, batches, optimizer, node, ranks):
    """Train an adapter of this client's rank. Beyond that rank, both factors are zero and get no gradient."""
    for layer in lora_layers(model).values():
        layer.lora_A["default"].weight.data[ranks[node % len(ranks)] :] = 0
    for x, y in batches:
        loss = F.cross_entropy(model(x), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss


@torch.no_grad()
def server(model, clients):
    """Average the products BA. The product of the averaged factors would be another matrix."""
    total = sum(each.samples for each in clients)
    for name, layer in lora_layers(model).items():
        for each in clients:
            product = each.weights[f"{name}.lora_B.default.weight"] @ each.weights[f"{name}.lora_A.default.weight"]
            layer.base_layer.weight += each.samples / total * layer.scaling["default"] * product
        layer.reset_lora_parameters("default", init_lora_weights=True)
