"""Aggregators and pre-aggregators that keep state in global variables, and their twins with `state`."""

import torch

calls = 0
kept = {}
factors = iter(())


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


def mean_with_iterator(updates, f):
    return updates.mean(0) / next(factors)


def history_with_state(updates, f, state):
    if (updates != updates[0]).any():
        state["sum"] = state.get("sum", 0) + updates.mean(0)
    return state.get("sum", updates[0])


def history_with_global(updates, f):
    return history_with_state(updates, f, kept)


def train_step(model, batch, step):
    return torch.nn.functional.cross_entropy(model(batch[0]), batch[1])
