"""Aggregators and pre-aggregators that divide by the number of their calls."""

import torch

calls = 0


def rows_with_global(updates, f):
    global calls
    calls += 1
    return updates / calls


def rows_with_state(updates, f, state):
    state["calls"] = state.get("calls", 0) + 1
    return updates / state["calls"]


def mean_with_global(updates, f):
    return rows_with_global(updates, f).mean(0)


def mean_with_state(updates, f, state):
    return rows_with_state(updates, f, state).mean(0)


def mean(updates, f):
    return updates.mean(0)


def train_step(model, batch, step):
    return torch.nn.functional.cross_entropy(model(batch[0]), batch[1])
