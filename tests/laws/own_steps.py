"""Training steps, optimizers and models as people write them. This file does not import kuiper."""

import copy
import itertools
import os
import random

import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import prune
from torch.utils.data import TensorDataset

CLASSES = 4


def tensors():
    x, y = torch.randn(160, 2, 4, 4, generator=torch.Generator().manual_seed(0)), torch.arange(160) % CLASSES
    return x + y.view(-1, 1, 1, 1) / 2, y


def data(kind="pairs"):
    x, y = tensors()
    noise = torch.randint(20, (160, 8), generator=torch.Generator().manual_seed(0))
    samples = {
        "pairs": TensorDataset(x, y),
        "dicts": [{"name": f"{i}.png", "image": a, "mask": a[0] > 0, "label": b} for i, (a, b) in enumerate(zip(x, y))],
        "large": TensorDataset(x.repeat(1, 1, 4, 4), y),
        "unlabelled": list(x),
        "masks": [{"image": a, "mask": a[0] > 0} for a in x],
        "triples": TensorDataset(x, x.flip(-1), y.int()),
        "tokens": [{"input_ids": row, "labels": row} for row in noise],
        "boxes": [(a, {"boxes": a[0, : 1 + i % 3]}) for i, a in enumerate(x)],
    }[kind]
    sets = {"train": torch.utils.data.Subset(samples, range(120)), "test": torch.utils.data.Subset(samples, range(120, 160))}
    return sets | {"collate_fn": lambda batch: tuple(zip(*batch))} if kind == "boxes" else sets


def labels_as_inputs():
    return data() | {"inputs": [0, 1], "target": 1}


def net(norm=False):
    return nn.Sequential(nn.Conv2d(2, 3, 3, bias=False), *[nn.BatchNorm2d(3)] * norm, nn.Tanh(), nn.Flatten(), nn.Dropout(0.1), nn.Linear(12, CLASSES))


def biased_net():
    return nn.Sequential(nn.Conv2d(2, 3, 3), nn.BatchNorm2d(3), nn.ReLU(), nn.Flatten(), nn.Linear(12, CLASSES))


def pointwise_net():
    return nn.Sequential(nn.Conv2d(2, 3, 1, bias=False), nn.BatchNorm2d(3), nn.Tanh(), nn.Flatten(), nn.Linear(48, CLASSES))


def mixed_mean(gradients, f):
    return (gradients.new_full((2, len(gradients)), 1 / len(gradients)) @ gradients)[0]


def without_first_channel(updates, f, model):
    """Average the updates, and zero the first input channel of the convolution of `net`."""
    after = model + updates.mean(0)
    if len(after) > 54:
        after[:54].view(3, 2, 3, 3)[:, 0] = 0
    return after - model, torch.ones(len(updates))


def mean_without_first_channel(models, f):
    return without_first_channel(models, f, torch.zeros_like(models[0]))[0]


def first_row(models, f):
    return models[0]


def decaying(model, batches, optimizer, step):
    for batch in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(batch[0]), batch[1]).backward()
        optimizer.step()
        if step in (1, 4):
            optimizer.param_groups[0]["lr"] *= 0.5


def annealing(model, batches, optimizer):
    optimizer.param_groups[0]["lr"] = optimizer.defaults["lr"]
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 3)
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()
        scheduler.step()


def with_scheduler(model, batches, optimizer):
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda number: 0.5 ** (number + 1))
    for batch in batches:
        decaying(model, [batch], optimizer, 0)
        scheduler.step()


def setting_rate(model, batches, optimizer, step):
    optimizer.param_groups[0]["lr"] = 0.37 / step
    decaying(model, batches, optimizer, 0)


def evaluate_with_torchmetrics(model, batches):
    from torchmetrics.classification import MulticlassAccuracy

    accuracy = MulticlassAccuracy(CLASSES, average="micro")
    for x, y in batches:
        accuracy.update(model(x), y)
    return {"accuracy": accuracy.compute()}


def mlp(width=8):
    return nn.Sequential(nn.Flatten(), nn.Linear(32, width), nn.ReLU(), nn.Linear(width, width), nn.ReLU(), nn.Linear(width, CLASSES))


class Recurrent(nn.Module):
    """The gradients of its LSTM are below the range of float16."""

    def __init__(self):
        super().__init__()
        self.rnn, self.head = nn.LSTM(16, 4, batch_first=True), nn.Linear(4, CLASSES)

    def forward(self, x):
        return self.head(self.rnn(x.flatten(2))[0][:, -1].float() * 1e-8)


def pruned():
    model = mlp()
    prune.remove(prune.identity(model[3], "weight"), "weight")  # The bias now comes before the weight.
    return model


def tied():
    model = nn.Sequential(nn.Flatten(), nn.Linear(32, 8), nn.Linear(8, 32), nn.Linear(32, CLASSES))
    model[2].weight = nn.Parameter(model[1].weight.t())
    return model


def halves():
    """Two parameters in one storage that do not overlap."""
    model, whole = mlp(), torch.randn(8, 16)
    model[3].weight, model[5].weight = nn.Parameter(whole[:, :8]), nn.Parameter(whole[:4, 8:])
    return model


def compiled():
    return torch.compile(mlp(), backend="eager")


def unseeded():
    torch.manual_seed(int.from_bytes(os.urandom(4)))
    return mlp()


SINGLE = mlp()


def singleton():
    return SINGLE


class TwoHeads(nn.Module):
    """Its second BatchNorm layer is used only on request."""

    def __init__(self):
        super().__init__()
        self.main, self.extra = net(norm=True), nn.Sequential(nn.BatchNorm1d(CLASSES), nn.Linear(CLASSES, CLASSES))

    def forward(self, x, extra=False):
        return self.extra(self.main(x)) if extra else self.main(x)


class Probed(nn.Sequential):
    def __init__(self, frozen=True, width=8):
        super().__init__(*mlp(width))
        self[1].requires_grad_(not frozen)


class Centring(nn.Sequential):
    """Only evaluation reads the mean that training tracks."""

    def __init__(self, registered):
        super().__init__(*mlp())
        (self.register_buffer if registered else self.__setattr__)("centre", torch.zeros(CLASSES))

    def forward(self, x):
        logits = super().forward(x)
        if not self.training:
            return logits - self.centre
        self.centre = self.centre + logits.detach().mean(0)
        return logits


def sorted_data():
    x, y = tensors()
    order = y.argsort()
    return TensorDataset(x[order], y[order]), TensorDataset(x[:40], y[:40])


def client(client):
    x, y = tensors()
    return TensorDataset(x[40 * client:][:40], y[40 * client:][:40])


class Unsaveable(nn.Sequential):
    def __init__(self):
        super().__init__(*mlp())

    def get_extra_state(self):
        return object()


class OwnLoss(nn.Sequential):
    def __init__(self):
        super().__init__(*mlp())

    def forward(self, x, targets):
        logits = super().forward(x)
        return logits, F.cross_entropy(logits, targets)


def plain_loss(outputs, targets):
    return -outputs.log_softmax(1).gather(1, targets[:, None]).mean()


def second(outputs, targets):
    return outputs[1]


def triplet(z, y):
    distances, same = torch.cdist(z, z), y[:, None] == y[None]
    return F.relu(distances[same].mean() - distances[~same].min() + 1)


class Causal(nn.Embedding):
    def __init__(self, padding=-100):
        super().__init__(20, 20)
        self.padding = padding

    def forward(self, input_ids, labels=None):
        logits = super().forward(input_ids)
        loss = None if labels is None else F.cross_entropy(logits[:, :-1].flatten(0, 1), labels[:, 1:].flatten(), ignore_index=self.padding)
        return {"loss": loss, "logits": logits}


class Detector(nn.Linear):
    def __init__(self):
        super().__init__(32, 4)

    def forward(self, images, targets=None):
        boxes = super().forward(torch.stack(images).flatten(1))
        if not self.training:
            return [{"boxes": box[None]} for box in boxes]
        return {"box": torch.stack([(box - t["boxes"]).square().mean() for box, t in zip(boxes, targets)]).mean(), "size": boxes.abs().mean()}


class Lit(nn.Sequential):
    """The layout of a LightningModule."""

    def __init__(self):
        super().__init__(*mlp())

    def training_step(self, batch, batch_idx):
        self.log("train_index", batch_idx, prog_bar=True)
        return F.cross_entropy(self(batch[0]), batch[1], label_smoothing=0.2)

    def validation_step(self, batch, batch_idx):
        self.log_dict({"val_loss": F.cross_entropy(self(batch[0]), batch[1])})

    def configure_optimizers(self):
        optimizer = torch.optim.Adam(self.parameters(), lr=0.02)
        scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: (step + 1) / 8)
        return {"optimizer": optimizer, "lr_scheduler": {"scheduler": scheduler, "interval": "step"}}

    def on_train_epoch_end(self):
        pass


class Annealed(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("calls", torch.zeros(()))

    def forward(self, logits, y):
        self.calls += torch.is_grad_enabled()
        return F.cross_entropy(logits, y, label_smoothing=max(0.0, 0.5 - self.calls.item() / 400))


# -- steps


def step(model, batch):
    return {"loss": F.cross_entropy(model(batch[0]), batch[1]), "size": len(batch[1])}


def sam(model, batch, rho=0.05):
    F.cross_entropy(model(batch[0]), batch[1]).backward()
    before = [p.data.clone() for p in model.parameters()]
    for p in model.parameters():
        p.data.add_(rho * p.grad.sign())
    model.zero_grad()
    loss = F.cross_entropy(model(batch[0]), batch[1])
    loss.backward()
    for p, old in zip(model.parameters(), before):
        p.data = old
    return loss.detach()


def remembering(model, batch, state, global_model, node, step, label_counts):
    """Uses every optional argument, and leaves the model in a changed mode."""
    x, y = batch
    logits = model(x) + label_counts.clamp(min=1).log()
    loss = F.cross_entropy(logits, y) + (logits - global_model(x)).square().mean() * (node + 1) / (10 * step)
    numbers = {"calls": state.get("calls", 0)}
    if "previous" in state:
        numbers["moved"] = sum((p - state["previous"][name]).square().sum() for name, p in model.named_parameters())
    state.update(previous=model.state_dict(), calls=numbers["calls"] + 1)
    model.eval()
    return {"loss": loss + 5 * numbers.get("moved", 0) + random.random(), **numbers}


def alternating(model, batch, step):
    model[0].requires_grad_(step % 2 == 0)
    return F.cross_entropy(model(batch[0]), batch[1])


def with_mode(model, batch, training):
    model.train(training)
    return F.cross_entropy(model(batch[0]), batch[1])


def evaluating_too(model, batch, step, start):
    """Also learns from a pass in eval mode, which reads the running statistics."""
    x, y = batch
    loss = F.cross_entropy(model(x), y)
    return loss + F.cross_entropy(model.eval()(x), y) if step >= start else loss


def extra_head(model, batch):
    return F.cross_entropy(model(batch[0], extra=True), batch[1])


def distilling(model, batch, global_model):
    logits = model(batch[0])
    return F.cross_entropy(logits, batch[1]) + F.mse_loss(logits, global_model(batch[0]))


def adversarial(model, batch, clear=False):
    x, y = batch
    delta = torch.zeros_like(x, requires_grad=True)
    F.cross_entropy(model(x + delta), y).backward()
    if clear:
        model.zero_grad()
    return F.cross_entropy(model(x + 0.1 * delta.grad.sign()), y)


def unfreezing(model, batch, step):
    model[1].requires_grad_(step > 3)
    return F.cross_entropy(model(batch[0]), batch[1])


def writing_late(model, batch, step, how, layer=1):
    weight = model[layer].weight
    if step == 4 and how == "in place":
        weight.data.mul_(0.5)
    elif step == 4 and how == "assigned":
        weight.data = weight.data * 0.5
    elif step == 4 and how == "one value":
        weight.data[0, 1] = 7
    elif step == 4 and how == "equal copy":
        weight.data = weight.data.clone()
    return F.cross_entropy(model(batch[0]), batch[1])


CENTRE = torch.zeros(CLASSES)


def global_centre(model, batch):
    logits = model(batch[0])
    loss = F.cross_entropy(logits - CENTRE, batch[1])
    CENTRE.add_(torch.arange(CLASSES))
    return loss


def hardest_negative(model, batch):
    return triplet(model(batch[0]), batch[1])


def with_features(model, batch):
    logits = model(batch[0])
    return {"loss": F.cross_entropy(logits, batch[1]), "features": logits.detach()}


def stopping(model, batch):
    if model.training:
        breakpoint()
    return F.cross_entropy(model(batch[0]), batch[1])


def stepping(model, batch):
    loss = step(model, batch)["loss"]
    loss.backward()
    for p in model.parameters():
        p.data -= p.grad
    return loss.detach()


def next_token(model, batch):
    logits = model(batch["input_ids"])["logits"]
    return F.cross_entropy(logits[:, :-1].flatten(0, 1), batch["labels"][:, 1:].flatten(), ignore_index=0)


def token_loss(logits, labels):
    return F.cross_entropy(logits.flatten(0, 1), labels.flatten(), ignore_index=-100)


def without_labels(model, batch):
    return model(batch[0]).square().mean()


def per_sample(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1], reduction="none")


def keeps_module(model, batch, state):
    state["old"] = {"model": copy.deepcopy(model)}
    return step(model, batch)


def update(model, batches, optimizer):
    losses = []
    for x, y in batches:
        optimizer.zero_grad()
        losses.append(F.cross_entropy(model(x), y))
        losses[-1].backward()
        optimizer.step()
    return {"loss": torch.stack(losses).mean(), "size": len(y)}


def reloading(model, batches, optimizer, state):
    """Keeps its momentum through `state_dict()`, which also holds the learning rate. Its loss is a NumPy array."""
    if state:
        optimizer.load_state_dict(state["optimizer"])
    loss = update(model, batches, optimizer)["loss"].detach().numpy()
    state["optimizer"] = optimizer.state_dict()
    return loss


def scaling(model, batches, optimizer, scale, unscales=False, weight=1.0):
    """PyTorch's recipe for float16, in float32: a power of two as the scale then changes no result."""
    scaler = torch.amp.GradScaler("cpu", init_scale=scale, enabled=scale != 1)
    for x, y in batches:
        optimizer.zero_grad()
        loss = F.cross_entropy(model(x), y)
        scaler.scale(weight * loss).backward()
        if unscales:
            scaler.unscale_(optimizer)
        scaler.step(optimizer)
        scaler.update()
    return loss.detach()


LENGTHS = []


def accumulating(model, batches, optimizer, every):
    LENGTHS.append(len(batches))
    for number, (x, y) in enumerate(batches, 1):
        (F.cross_entropy(model(x), y) / every).backward()
        if number % every == 0:
            optimizer.step()
            optimizer.zero_grad()


def in_pairs(model, batches, optimizer):
    stream = iter(batches)
    for _ in range(len(batches) // 2):
        (x, y), (u, v) = next(stream), next(stream)
        optimizer.zero_grad()
        loss = F.cross_entropy(model(x), y) + F.cross_entropy(model(u), v)
        loss.backward()
        optimizer.step()
    return loss.detach()


def unfreezing_update(model, batches, optimizer, step):
    model[1].requires_grad_(step > 2)
    result = update(model, batches, optimizer)
    model.zero_grad()
    model[1].requires_grad_(False)
    return result


def remembering_update(model, batches, optimizer, state, global_model, node, step, label_counts):
    for batch in batches:
        optimizer.zero_grad()
        result = remembering(model.train(), batch, state, global_model, node, step, label_counts)
        result["loss"].backward()
        optimizer.step()
    return result


def crashing_update(model, batches, optimizer, state, node, step, unless):
    if step == 4 and node == 0 and not os.path.exists(unless):
        os._exit(9)
    state["rounds"] = state.get("rounds", 0) + 1
    optimizer.param_groups[0]["lr"] /= state["rounds"]
    return update(model, batches, optimizer)


def by_hand(model, batches, unused_lr=None):
    """Two passes, a frozen layer, no optimizer, and no result."""
    model[0].requires_grad_(False)
    for x, y in itertools.chain(batches, batches):
        trained = [p for p in model.parameters() if p.requires_grad]
        for p, gradient in zip(trained, torch.autograd.grad(F.cross_entropy(model(x), y), trained)):
            p.data = p.data - 0.1 * gradient
        model[0].requires_grad_(True)
    model[0].requires_grad_(False)


def with_closure(model, batches, optimizer):
    for x, y in batches:

        def closure():
            optimizer.zero_grad()
            loss = F.cross_entropy(model(x), y)
            loss.backward()
            return loss

        optimizer.step(closure)


def accuracy(model, batches):
    return {"right": sum((model(x).argmax(1) == y).sum() for x, y in batches), "loss": 0}


def mean_loss(model, batches):
    model.eval()
    return {"loss": sum(F.cross_entropy(model(x), y, reduction="sum") for x, y in batches) / len(batches.dataset)}


def weight_norm(model, batches):
    return {"loss": next(model.parameters()).norm()}


def with_duration(model, batches):
    return mean_loss(model, batches) | {"duration": int.from_bytes(os.urandom(4))}


# -- optimizers


class Centralized(torch.optim.Optimizer):
    def __init__(self, params, lr):
        super().__init__(params, {"lr": lr})
        self.inner = torch.optim.SGD(self.param_groups, lr=lr, momentum=0.9)
        self.param_groups = self.inner.param_groups

    @torch.no_grad()
    def step(self, closure=None):
        for p in self.param_groups[0]["params"]:
            p.grad -= p.grad.mean()
        self.inner.step()


class Uninitialized(torch.optim.Optimizer):
    """A wrapper that does not call `Optimizer.__init__`, as is common for Lookahead."""

    def __init__(self, params, lr):
        self.inner = torch.optim.SGD(params, lr=lr, momentum=0.9)
        self.param_groups, self.state, self.defaults = self.inner.param_groups, self.inner.state, self.inner.defaults
        self.zero_grad = self.inner.zero_grad

    def step(self, closure=None):
        self.inner.step()


class Counting(torch.optim.Optimizer):
    def __init__(self, params, lr):
        super().__init__(params, {"lr": lr, "k": 0})

    @torch.no_grad()
    def step(self, closure=None):
        for group in self.param_groups:
            group["k"] += 1
            for p in group["params"]:
                p.sub_(p.grad, alpha=group["lr"] / group["k"] ** 0.5)


class Anchored(torch.optim.SGD):
    """Reads the weights when it is built, and pulls towards them."""

    def __init__(self, params, lr):
        super().__init__(params, lr=lr)
        for p in self.param_groups[0]["params"]:
            self.state[p]["anchor"] = p.detach().clone()

    @torch.no_grad()
    def step(self, closure=None):
        for p in self.param_groups[0]["params"]:
            p.grad += p - self.state[p]["anchor"]
        super().step()


class Hidden(torch.optim.SGD):
    """Keeps its momentum where no checkpoint finds it."""

    def __init__(self, params, lr):
        super().__init__(params, lr=lr)
        self.sums = {}

    @torch.no_grad()
    def step(self, closure=None):
        for p in self.param_groups[0]["params"]:
            p.grad = self.sums[p] = self.sums.get(p, 0) + p.grad
        super().step()


def configure(model, lr):
    """Leaves the first layer out."""
    return torch.optim.AdamW([{"params": [model[-1].weight]}, {"params": [model[-1].bias], "weight_decay": 0}], lr=lr)


def nearest_to_own(models, f, distance):
    return min(models, key=lambda model: float(distance(models[0], model)))


def delegating(models, f, base, make_model):
    assert isinstance(make_model(), nn.Module)
    return base(models, f)
