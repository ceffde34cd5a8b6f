"""Code whose objects share something: with `state`, with the model, or with other nodes. No kuiper here."""

import io
from unittest.mock import Mock

import numpy as np
import torch
from torch.optim import SGD, Adam
from torch.utils.data import Dataset

from tests.laws.object_habits import constant_layer, descend, train


class OptimizerOverState:
    def start(self, state):
        state["pair"] = ([torch.ones(3, requires_grad=True)], "a tuple")
        self.optimizer = Adam(state["pair"][0], 0.3)

    def step(self, state, model):
        self.optimizer.zero_grad()
        (state["pair"][0][0] - model.last.bias.detach().cpu()).square().sum().backward()
        self.optimizer.step()
        return state["pair"][0][0].detach().norm()


class StateDictOfOwnLayer:
    def start(self, state):
        self.layer = constant_layer(2)
        self.optimizer = SGD(self.layer.parameters(), 0.3)
        state["layer"] = self.layer.state_dict()

    def step(self, state, model):
        descend(self.layer, self.optimizer)
        return state["layer"]["weight"].norm()


class ConstructedInState:
    """Nothing changes in the call that puts the objects into `state`."""

    def __init__(self):
        self.count, self.history, self.array = torch.zeros(()), [], np.zeros(3)

    def start(self, state):
        state.update(count=self.count, history=self.history, part=self.array[1:], calls=0)

    def step(self, state, model):
        state["calls"] += 1
        if state["calls"] > 1:
            state["count"] += 1
            self.history.append(0)
            self.array += 1
        return self.count + len(state["history"]) + state["part"].sum()


class WholeState:
    def start(self, state):
        self.state, state["calls"] = state, 0

    def step(self, state, model):
        self.state["calls"] += 1
        return state["calls"]


class Owner:
    def __init__(self, habit):
        self.habit = globals()[habit]()

    def factor(self, state, model):
        with torch.enable_grad():
            if not state:
                self.habit.start(state)
            return 1 / (1 + float(self.habit.step(state, model)))


class Client(Owner):
    def __call__(self, model, batches, state):
        train(model, batches, SGD(model.parameters(), self.factor(state, model)))


class ClientWithIterator(Client):
    """Its objects stay alive between calls, since one of them cannot be stored."""

    def __init__(self):
        super().__init__("OptimizerOverState")

    def __call__(self, model, batches, state):
        self.unused = iter([])
        super().__call__(model, batches, state)


class Server(Owner):
    def __call__(self, model, clients, state):
        model.last.weight.data.mul_(1 + self.factor(state, model))


class Aggregator(Owner):
    def __call__(self, updates, f, state):
        model = Mock(last=Mock(bias=updates[0, :3]))
        return updates.mean(0) * self.factor(state, model)


class PersonalBias:
    """Puts a tensor of `state` into the model's own parameter."""

    def __call__(self, model, batches, state):
        if not state:
            state["bias"] = torch.ones(3, requires_grad=True)
            self.optimizer = Adam([state["bias"]], 0.3)
        state["bias"].grad = torch.ones(3)
        self.optimizer.step()
        model.last.bias.data = state["bias"].data
        model.first.bias.data += 0.1 * model.last.bias.data.sum()
        model.last.bias.data = model.last.bias.data.clone()


class Extrapolates:
    def __call__(self, model, clients, global_model):
        if not hasattr(self, "weights"):
            self.weights = model.state_dict()
        for name, old in global_model.state_dict().items():
            self.weights[name].copy_(old + 2 * (self.weights[name] - old))


class LeavesOldMemory:
    """After an assignment to `.data`, a state dict keeps the earlier values."""

    earlier = None

    def __call__(self, model, clients):
        now = model.state_dict()
        for name, each in model.named_parameters():
            each.data = (now[name] + (self.earlier or now)[name]) / 2
        self.earlier = now


class SendsView:
    def __call__(self, model):
        if not hasattr(self, "weights"):
            self.weights = model.state_dict()
        return {"bias": self.weights["last.bias"]}


def uses_message(model, batches, received):
    train(model, batches, SGD(model.parameters(), float(received["bias"].norm())))


class Buffer(Dataset):
    def __init__(self, rows, kind="tensor"):
        self.x = {"tensor": torch.zeros(rows, 4), "array": np.zeros((rows, 4)), "list": [None] * rows}[kind]
        self.count = 0

    def add(self, x):
        self.x[self.count] = x.numpy() if isinstance(self.x, np.ndarray) else x
        self.count += 1
        return float(sum(self[index].sum() for index in range(self.count))) ** 2

    def __getitem__(self, index):
        return self.x[index]


def replays(model, batches, buffer):
    train(model, batches, SGD(model.parameters(), 1 / (1 + buffer.add(next(iter(batches))[0].mean(0)))))


def server_replays(model, clients, buffer):
    model.last.weight.data.mul_(1 + 1 / (1 + buffer.add(model.first.weight.detach()[0].clone())))


class CreatesBuffer:
    def __init__(self, rows, kind):
        self.settings, self.buffer = (rows, kind), None

    def __call__(self, model, batches):
        self.buffer = self.buffer or Buffer(*self.settings)
        replays(model, batches, self.buffer)


class Cache(Buffer):
    def __init__(self, rows, kind):
        super().__init__(rows, kind)
        self.filled = set()

    def __getitem__(self, index):
        if index not in self.filled:
            self.x[index] = np.full(4, 1.0 + index) if isinstance(self.x, np.ndarray) else torch.full((4,), 1.0 + index)
            self.filled.add(index)
        return self.x[index]


def reads(model, batches, step, public):
    train(model, batches, SGD(model.parameters(), 1 / float(public[step % 3].sum())))


class Logs:
    def __init__(self, folder):
        from torch.utils.tensorboard import SummaryWriter
        from tqdm import tqdm

        self.writer, self.bar, self.logger = SummaryWriter(folder), tqdm(file=io.StringIO()), Mock()

    def log(self, step):
        self.writer.add_scalar("step", step, step)
        self.writer.flush()
        self.bar.update()
        self.logger.info(step)


class LoggingClient(Logs):
    def __call__(self, model, batches, optimizer, step):
        self.log(step)
        train(model, batches, optimizer)


class LoggingServer(Logs):
    def __call__(self, model, clients, step):
        self.log(step)


class LoggingAggregator(Logs):
    def __call__(self, updates, f):
        self.log(0)
        return updates.mean(0)


class Scales:
    def __init__(self, early):
        self.scaler = new_scaler() if early else None

    def __call__(self, model, batches):
        self.scaler = self.scaler or new_scaler()
        scales(model, batches, self.scaler)


def scales(model, batches, scaler):
    scaler.partial_fit(next(iter(batches))[0].numpy())
    train(model, batches, SGD(model.parameters(), abs(float(scaler.mean_[0]))))


def new_scaler():
    from sklearn.preprocessing import StandardScaler

    return StandardScaler()
