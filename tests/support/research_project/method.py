"""A project with the habits of research code. It must give one result however it is started; see routes.py."""

import math
import time

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, random_split
from tqdm import tqdm
from utils import SETTINGS, get_logger, set_seed

set_seed(0)
logger = get_logger("train")
device = torch.device("cuda" if torch.cuda.is_available() else "cpu")


def load(path, seed):
    set_seed(seed)
    arrays = np.load(path)
    x, y = torch.tensor(arrays["x"]).float(), torch.tensor(arrays["y"]).long()
    sample = next(iter(DataLoader(x, batch_size=256, shuffle=True)))
    logger.info("%d samples with mean %.3f", len(x), sample.mean(), stack_info=True)
    return random_split(TensorDataset((x - sample.mean()) / sample.std(), y), [0.8, 0.2])


class Net(nn.Module):
    def __init__(self, shape, classes):
        super().__init__()
        width = SETTINGS["hidden"]
        self.body = nn.Sequential(nn.Flatten(), nn.Linear(math.prod(shape), width), nn.BatchNorm1d(width), nn.ReLU())
        self.head = nn.Sequential(nn.Dropout(SETTINGS["dropout"]), nn.Linear(width, classes))
        self.temperature = 1.0

    def forward(self, x):
        features = self.body(x)
        return features, self.head(features) / self.temperature


class Client:
    def __init__(self, args):
        self.args, self.cost = args, {"rounds": 0, "seconds": 0.0}

    def __call__(self, model, batches, optimizer):
        began, losses = time.time(), []
        self.model = model.train()
        model.temperature *= self.args.decay
        labels = torch.cat([y for _, y in DataLoader(batches.dataset, batches.batch_size)])
        prior = (labels.bincount(minlength=10) + 1).to(next(model.parameters()).device) / len(batches.dataset)
        for _ in range(self.args.epochs):
            for x, y in tqdm(batches, leave=False):
                x, y = x.to(device), y.to(device)
                optimizer.zero_grad()
                _, logits = self.model(x * np.random.uniform(0.9, 1.1))
                loss = nn.functional.cross_entropy(logits + prior.log(), y, label_smoothing=0.1 / (1 + self.cost["rounds"]))
                loss.backward()
                optimizer.step()
                losses.append(loss.item())
        print(f"loss {losses[-1]:.3f}")
        self.cost["rounds"] += 1
        self.cost["seconds"] += time.time() - began
        return model.state_dict(), sum(losses) / len(losses)
