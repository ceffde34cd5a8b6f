"""The user's code of `real_size`. Training is one multiplication, so a round consists of bookkeeping."""

import copy
import time

import torch

from kuiper.models.cifar_resnet import cifar_resnet


def resnet():
    return cifar_resnet((3, 8, 8), 10, norm="group")


def images():
    return [torch.utils.data.TensorDataset(torch.randn(n, 3, 8, 8), torch.arange(n) % 10) for n in (2000, 10)]


def stateless(model, batches, step, state):
    with open("times", "a") as file:
        print(step, time.process_time(), file=file)
    torch._foreach_mul_([each.detach() for each in model.parameters()], 0.999)


def in_state(model, batches, step, state):
    stateless(model, batches, step, state)
    state["previous"] = {name: each.clone() for name, each in model.state_dict().items()}


class CopyOnSelf:
    def __call__(self, model, batches, step, state):
        stateless(model, batches, step, state)
        self.previous = copy.deepcopy(model)


class Scratch:
    def __init__(self):
        self.teacher = resnet()

    def __call__(self, model, batches, step, state):
        self.teacher.load_state_dict(model.state_dict())
        stateless(model, batches, step, state)


def remember(model, clients, state):
    state.update({each.id: each.weights for each in clients})
