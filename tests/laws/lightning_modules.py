"""LightningModules for comparisons with a Trainer."""


import torch
from torch import nn
from torch.nn import functional as F
from torch.optim import lr_scheduler
from torch.utils.data import TensorDataset

from kuiper.models._torchvision import import_torchvision

import_torchvision()  # torchmetrics imports it
import lightning  # noqa: E402
import torchmetrics  # noqa: E402

STEPS_PER_EPOCH, BATCH_SIZE = 3, 4


def points():
    x = torch.randn(22, 5, generator=torch.Generator().manual_seed(0))
    y, size = x[:, :3].argmax(1), STEPS_PER_EPOCH * BATCH_SIZE
    held_out = TensorDataset(x[size:], y[size:])
    return {"train": TensorDataset(x[:size], y[:size]), "validation": held_out, "test": held_out}


def halving(optimizer):
    return lr_scheduler.StepLR(optimizer, 1, 0.5)


def plateau(optimizer):
    return lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.3, patience=0, threshold=0.5)


def config(optimizer, scheduler=None, **keys):
    return {"optimizer": optimizer, "lr_scheduler": {"scheduler": scheduler or halving(optimizer), **keys}}


FORMS = {
    "optimizer": lambda o: o,
    "list": lambda o: [o],
    "tuple": lambda o: (o,),
    "no schedulers": lambda o: ([o], []),
    "two lists": lambda o: ([o], [halving(o)]),
    "list of two lists": lambda o: [[o], [halving(o)]],
    "bare scheduler": lambda o: ([o], halving(o)),
    "bare config": lambda o: ([o], {"scheduler": halving(o), "interval": "step"}),
    "two schedulers": lambda o: ([o], [halving(o), {"scheduler": lr_scheduler.LinearLR(o, 0.2), "interval": "step"}]),
    "order of schedulers": lambda o: ([o], [halving(o), {"scheduler": lr_scheduler.LambdaLR(o, lambda t: 1 / (t + 1)), "interval": "step"}]),
    "dict": lambda o: {"optimizer": o},
    "dict with scheduler": lambda o: {"optimizer": o, "lr_scheduler": halving(o)},
    "list of a dict": lambda o: [config(o)],
    "tuple of a dict": lambda o: (config(o, interval="step"),),
    "every second epoch": lambda o: config(o, frequency=2),
    "every second step": lambda o: config(o, interval="step", frequency=2),
    "unused monitor": lambda o: config(o, monitor="val_loss", strict=False, name="rate"),
    "one cycle": lambda o: config(o, scheduler=lr_scheduler.OneCycleLR(o, 0.5, 12, cycle_momentum=False), interval="step"),
    "plateau": lambda o: {"optimizer": o, "lr_scheduler": plateau(o), "monitor": "val_loss"},
    "plateau config": lambda o: ([o], [{"scheduler": plateau(o), "monitor": "val_loss"}]),
}
WARNED = {
    "key of the optimizer": lambda o: {"optimizer": o, "scheduler": halving(o)},
    "key of the scheduler": lambda o: config(o, intervall="step"),
    "frequency": lambda o: config(o, interval="step", frequency=4),
}
REFUSED = {
    "pair": lambda o: (o, halving(o)),
    "two optimizers": lambda o: [o, o],
    "interval": lambda o: config(o, interval="batch"),
    "no scheduler": lambda o: {"optimizer": o, "lr_scheduler": {"interval": "step"}},
    "other optimizer": lambda o: ([o], [halving(torch.optim.SGD([torch.zeros(1)]))]),
    "no monitor": lambda o: ([o], [plateau(o)]),
    "unknown monitor": lambda o: {"optimizer": o, "lr_scheduler": plateau(o), "monitor": "unknown"},
}


class Net(lightning.LightningModule):
    def __init__(self, form="optimizer"):
        super().__init__()
        self.form, self.layer = form, nn.Linear(5, 3)

    def loss(self, batch):
        return F.cross_entropy(self.layer(batch[0]), batch[1])

    def training_step(self, batch, index):
        return self.loss(batch)

    def validation_step(self, batch, index):
        self.log("val_loss", self.loss(batch))

    def configure_optimizers(self):
        groups = [{"params": [self.layer.weight], "momentum": 0.5}, {"params": [self.layer.bias]}]
        return (FORMS | WARNED | REFUSED)[self.form](torch.optim.SGD(groups, 0.3, momentum=0.9))


class Validating(Net):
    def __init__(self, returns, name="val_loss", metric=False):
        super().__init__()
        self.returns, self.name, self.mean = returns, name, torchmetrics.MeanMetric() if metric else None

    def validation_step(self, batch, index):
        loss, predicted = self.loss(batch), self.layer(batch[0]).argmax(1)
        if self.mean is not None:
            self.mean.update(loss, len(predicted))
        self.log("reg_loss", self.layer.weight.norm())
        self.log(self.name, loss if self.mean is None else self.mean)
        accuracy = (predicted == batch[1]).float().mean()
        return {"accuracy": accuracy, "predictions": predicted, "dict": {"loss": 2 * loss, "losses": predicted}, "loss": loss}[self.returns]


class Measuring(Net):
    def __init__(self):
        super().__init__()
        self.called, self.updated, self.unlogged = (torchmetrics.MeanMetric() for _ in range(3))
        metrics = {"micro": torchmetrics.Accuracy("multiclass", num_classes=3), "f1": torchmetrics.F1Score("multiclass", num_classes=3)}
        self.collection = torchmetrics.MetricCollection(metrics)

    def training_step(self, batch, index):
        loss, logits = self.loss(batch), self.layer(batch[0])
        self.called(loss), self.updated.update(loss), self.unlogged.update(loss)
        self.collection.update(logits, batch[1])
        self.log_dict({"called": self.called, "updated": self.updated, "right": (logits.argmax(1) == batch[1]).float().mean()}, on_step=False, on_epoch=True)
        self.log_dict(self.collection, on_step=False, on_epoch=True)
        self.log("held", self.called.weight + self.unlogged.weight)
        return {"loss": loss, "logits": logits, "size": len(logits)}


class Skipping(Net):
    def training_step(self, batch, index):
        self.log("train_loss", loss := self.loss(batch))
        return None if index == 2 else loss


class Reading(Net):
    """Reads an attribute in a helper, from the third batch on."""

    def __init__(self, attribute, guarded=False):
        super().__init__()
        self.attribute, self.guarded = attribute, guarded

    def training_step(self, batch, index):
        try:
            if index >= 2:
                getattr(self, self.attribute)
        except RuntimeError:
            if not self.guarded:
                raise
        return self.loss(batch)


class WarmingUp(Net):
    """Scales its training and validation loss by a counter."""

    def __init__(self, counter):
        super().__init__()
        self.counter = counter

    def loss(self, batch):
        return super().loss(batch) * (1 - 0.8 ** getattr(self, self.counter))


class Configuring(Net):
    def __init__(self, lazily):
        super().__init__()
        self.lazily = lazily

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), 0.1)
        if self.lazily:
            return [optimizer], [lr_scheduler.LambdaLR(optimizer, lambda epoch: 1 / (1 + self.global_step) if epoch else 1)]
        return [optimizer], [lr_scheduler.CosineAnnealingLR(optimizer, self.trainer.estimated_stepping_batches)]
