"""The plain PyTorch programs that kuiper is compared with: `python baselines.py METHOD MODEL NODES STEPS GATE`.

They use PyTorch's fast options: the fused optimizer, channels_last, and DDP's gradients as views into its buckets.
Only the model definitions come from kuiper.
"""

import copy
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn import functional

BATCH, SAMPLES, LR, MOMENTUM = 32, 2000, 0.001, 0.9
Loss = Callable[[nn.Module], Tensor]


def build(name: str) -> tuple[nn.Module, Loss]:
    """Return a model, and a function that computes the loss of such a model on a random batch."""
    labels = torch.randint(10, (SAMPLES,))
    if name == "mlp":
        from kuiper.models.mlp import mlp

        model, inputs = mlp((2000,), 10, [4096, 4096]), torch.randn(SAMPLES, 2000)
    elif name == "thesis_mnist":
        from kuiper.models.thesis_mnist import thesis_mnist

        model, inputs = thesis_mnist((1, 28, 28), 10), torch.randn(SAMPLES, 1, 28, 28)
    elif name == "resnet18":
        from kuiper.models.torchvision_model import resnet18

        model = resnet18((3, 32, 32), 10).to(memory_format=torch.channels_last)
        inputs = torch.randn(SAMPLES, 3, 32, 32)
    else:
        from kuiper.models.transformer import transformer

        model = transformer((16,), 2000, tokens=2000, per_token=True, causal=True, width=256, layers=4)
        inputs, labels = torch.randint(2000, (2, SAMPLES, 16))

    def loss(module: nn.Module) -> Tensor:
        batch = torch.randint(SAMPLES, (BATCH,))
        return functional.cross_entropy(module(inputs[batch]).flatten(0, -2), labels[batch].flatten())

    return model, loss


def sgd(model: nn.Module) -> torch.optim.SGD:
    return torch.optim.SGD(model.parameters(), lr=LR, momentum=MOMENTUM, fused=True)


def train_step(model: nn.Module, loss: Loss, optimizer: torch.optim.SGD) -> None:
    loss(model).backward()
    optimizer.step()
    optimizer.zero_grad()


def ddp(model: nn.Module, loss: Loss, nodes: int, steps: Iterator[int]) -> None:
    """Train with DistributedDataParallel on gloo; this process is the rank in the last argument."""
    store = dist.FileStore(f"{sys.argv[5]}.store", nodes)
    dist.init_process_group("gloo", store=store, rank=int(sys.argv[6]), world_size=nodes)
    model = nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True, broadcast_buffers=False)
    optimizer = sgd(model)
    for _ in steps:
        train_step(model, loss, optimizer)
    dist.destroy_process_group()


def accumulate(model: nn.Module, loss: Loss, nodes: int, steps: Iterator[int]) -> None:
    """Simulate a parameter server that averages, by accumulating the gradients of all workers."""
    optimizer = sgd(model)
    for _ in steps:
        for _ in range(nodes):
            (loss(model) / nodes).backward()
        optimizer.step()
        optimizer.zero_grad()


def fedavg(model: nn.Module, loss: Loss, nodes: int, steps: Iterator[int]) -> None:
    """Simulate FedAvg with one local step. Each client starts from the global model with a new optimizer."""
    client = copy.deepcopy(model)
    shared, local = ([each.data for each in one.parameters()] for one in (model, client))
    mean = [torch.zeros_like(each) for each in shared]
    for _ in steps:
        torch._foreach_zero_(mean)
        for _ in range(nodes):
            torch._foreach_copy_(local, shared)
            train_step(client, loss, sgd(client))
            torch._foreach_add_(mean, local, alpha=1 / nodes)
        torch._foreach_copy_(shared, mean)


def ring(model: nn.Module, loss: Loss, nodes: int, steps: Iterator[int]) -> None:
    """Simulate D-PSGD on a ring. Each tensor of all models is one matrix, which one product mixes."""
    models = [copy.deepcopy(model) for _ in range(nodes)]
    optimizers, eye = [sgd(each) for each in models], torch.eye(nodes)
    weights, stacks = (eye + eye.roll(1, 0) + eye.roll(-1, 0)) / 3, []
    for same in zip(*(each.parameters() for each in models), strict=True):
        stacks.append(torch.empty(nodes, same[0].numel()))
        for parameter, row in zip(same, stacks[-1], strict=True):
            parameter.data = row.as_strided(parameter.shape, parameter.stride()).copy_(parameter.data)
    for _ in steps:
        for each in models:
            loss(each).backward()
        for stack in stacks:
            for columns in stack.split(1 << 16, 1):
                columns.copy_(weights @ columns)
        for optimizer in optimizers:
            optimizer.step()
            optimizer.zero_grad()


def separate(model: nn.Module, loss: Loss, nodes: int, steps: Iterator[int]) -> None:
    """Train several models that never communicate."""
    models = [copy.deepcopy(model) for _ in range(nodes)]
    optimizers = [sgd(each) for each in models]
    for _ in steps:
        for each, optimizer in zip(models, optimizers, strict=True):
            train_step(each, loss, optimizer)


if __name__ == "__main__":
    import gate  # from this script's folder

    method, name, nodes, count, path = sys.argv[1:6]
    sys.path.insert(0, str(Path(__file__).parents[3]))
    torch.manual_seed(0)
    globals()[method](*build(name), int(nodes), gate.steps(int(count), path))
