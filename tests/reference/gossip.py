"""References of the gossip algorithms, in matrix form. Only the keyed random numbers come from kuiper."""

import networkx as nx
import numpy as np

from kuiper import random
from kuiper.compression import RandomK
from tests.reference.cases import ATTACKED, EVERY_STEP, HONEST, LIAR, TOP_K, case, flipped, top_k, trimmed
from tests.reference.matrices import (
    DIRECTED,
    IRREGULAR,
    TREE,
    adjacency,
    column_stochastic,
    completed,
    lazy,
    metropolis,
    uniform,
)
from tests.reference.simulation import CLASSES, FEATURES, LR, SEED, STEPS, UNEQUAL_DEVICES, N, lr

GRAPH = {"topology": IRREGULAR}
W, P, EYE = metropolis(adjacency(IRREGULAR)), column_stochastic(adjacency(DIRECTED)), np.eye(N)
MOMENTUM = GRAPH | {"optimizer": {"sgd": {"lr": LR, "momentum": 0.5}}}


def descended(run, x, t):
    return x - lr(t) * run.gradients(x, t)


def active(t, probability, period=1):
    return (random.uniforms(SEED, "gossip coin", np.arange(N), t) < probability) & (t % period == 0)


def neighbour(node, purpose, t):
    return sorted(IRREGULAR[node])[int(random.uniforms(SEED, purpose, node, t) * IRREGULAR.degree[node])]


def picks(t, probability):
    """Return the matrix with a 1 at (i, k) if node i picks node k."""
    return EYE[[neighbour(node, "gossip peer", t) for node in range(N)]] * active(t, probability)[:, None]


@case({})
def no_comm(run):
    x = run.starts
    for t in EVERY_STEP:
        yield (x := descended(run, x, t))


@case(MOMENTUM, order="combine_then_adapt", momentum="kept", probability=1.0, period=1)
@case(MOMENTUM, order="combine_then_adapt", momentum="reset", probability=0.7, period=2)
@case(MOMENTUM, order="adapt_then_combine", momentum="mixed", probability=0.7, period=1)
def d_psgd(run, order, momentum, probability, period):
    x, v = run.starts, 0
    for t in EVERY_STEP:
        w = completed(W * np.outer(*[active(t, probability, period)] * 2))
        v = 0.5 * v + run.gradients(x, t)
        x = w @ x - lr(t) * v if order == "combine_then_adapt" else w @ (x - lr(t) * v)
        v = {"kept": v, "mixed": w @ v, "reset": v * np.isclose(np.diag(w), 1)[:, None]}[momentum]
        yield x


@case({"topology": {"in_turn": {"graphs": ["ring", "star"]}}}, period=2)
def d_psgd__changing_graph(run, period):
    """The graph changes with each exchange, not with each step."""
    x, graphs = run.starts, {2: nx.cycle_graph(N), 4: nx.star_graph(N - 1), 6: nx.cycle_graph(N)}
    for t in EVERY_STEP:
        yield (x := metropolis(adjacency(graphs.get(t, nx.empty_graph(N)))) @ x - lr(t) * run.gradients(x, t))


@case(GRAPH | {"num_byzantine": 1, "byzantine": [LIAR], "attack": {"dissensus": {"eps": 0.5}}}, period=2)
def d_psgd__dissensus(run, period):
    """As in epfml/byzantine-robust-decentralized-optimizer: the attacker undoes eps times the weighted pull."""
    x, w = run.starts, W * HONEST
    for t in EVERY_STEP:
        pull = np.where(W[:, [LIAR]] > 0, 0.5, 1) * (w @ x - w.sum(1, keepdims=True) * x)
        x = x + (t % period == 0) * pull - lr(t) * run.gradients(x, t)
        yield x[HONEST]


@case(GRAPH, alpha=0.2, scaled=False, probability=0.8)
@case(GRAPH, alpha=0.4, scaled=True, probability=0.8)
def elastic_gossip(run, alpha, scaled, probability):
    x = run.starts
    for t in EVERY_STEP:
        pairs = np.maximum(picks(t, probability), picks(t, probability).T)
        laplacian = 2 * (EYE - metropolis(pairs)) if scaled else np.diag(pairs.sum(1)) - pairs
        yield (x := descended(run, x, t) - alpha * laplacian @ x)


@case(GRAPH, direction="pull", probability=0.8)
@case(GRAPH, direction="push", probability=0.8)
def gossiping_sgd(run, direction, probability):
    x = run.starts
    for t in EVERY_STEP:
        w = completed(picks(t, probability) / 2) if direction == "pull" else uniform(picks(t, probability).T)
        yield (x := w @ x - lr(t) * run.gradients(x, t))


@case({"topology": DIRECTED})
def sgp(run):
    x, w = run.starts, np.ones((N, 1))
    for t in EVERY_STEP:
        x, w = P @ (x - lr(t) * run.gradients(x / w, t)), P @ w
        yield x / w


@case({"topology": "one_peer_exponential"}, period=2)
def sgp__changing_graph(run, period):
    """The graph advances with each exchange, not with each step: node i sends half to i + 1, then to i + 2 and i + 4."""
    x, w = run.starts, np.ones((N, 1))
    for t in EVERY_STEP:
        p = EYE if t % period else (EYE + np.roll(EYE, 2 ** (t // period - 1), axis=0)) / 2
        x, w = p @ (x - lr(t) * run.gradients(x / w, t)), p @ w
        yield x / w


@case({"topology": DIRECTED})
def osgp(run):
    x, w, x_in_flight, w_in_flight, own = run.starts, np.ones((N, 1)), 0, 0, P * EYE
    for t in EVERY_STEP:
        x = x - lr(t) * run.gradients(x / w, t)
        x, x_in_flight = own @ x + x_in_flight, (P - own) @ x
        w, w_in_flight = own @ w + w_in_flight, (P - own) @ w
        yield x / w


@case(GRAPH)
def d2(run, w=W):
    x, x_before, step_before = run.starts, run.starts, 0
    for t in EVERY_STEP:
        step = lr(t) * run.gradients(x, t)
        x, x_before, step_before = w @ (2 * x - x_before - step + step_before), x, step
        yield x


@case(GRAPH, period=2)
def d2__local_steps(run, period):
    x, correction = run.starts, 0
    for t in EVERY_STEP:
        x = descended(run, x, t)
        if t % period == 0:
            x, correction = W @ (x + correction), W @ (x + correction) - x
        yield x


@case(GRAPH)
def exact_diffusion(run):
    return d2(run, lazy(W))


@case(GRAPH)
def gradient_tracking(run):
    x = run.starts
    q = g = run.gradients(x, 1)
    for t in EVERY_STEP:
        yield (x := W @ x - lr(t) * q)
        q, g = W @ q + run.gradients(x, t + 1) - g, run.gradients(x, t + 1)


@case(GRAPH, beta=0.7)
def quasi_global(run, beta):
    x, m = run.starts, 0
    for t in EVERY_STEP:
        before, x = x, W @ (x - lr(t) * (beta * m + run.gradients(x, t)))
        m = beta * m + (1 - beta) * (before - x) / lr(t)
        yield x


@case(GRAPH | TOP_K, gamma=0.6)
def choco(run, gamma, compress=lambda messages, t: top_k(messages)):
    x = public = run.starts
    for t in EVERY_STEP:
        x = descended(run, x, t)
        public = public + compress(x - public, t)
        yield (x := x + gamma * (W - EYE) @ public)


@case(GRAPH | {"compressor": {"random_k": {"ratio": 0.2}}}, gamma=0.6)
def choco__unbiased(run, gamma):
    """Scaled to a contraction, random-k keeps the drawn values as they are."""

    def compress(messages, t):
        return messages * [np.isin(range(15), RandomK(0.2, SEED).drawn(15, node, t)[0]) for node in range(N)]

    return choco(run, gamma, compress)


@case(GRAPH | TOP_K, gamma=0.6)
def deep_squeeze(run, gamma):
    x, error = run.starts, 0
    for t in EVERY_STEP:
        x = descended(run, x, t)
        sent, error = top_k(x + error), x + error - top_k(x + error)
        yield (x := x + gamma * (W - EYE) @ sent)


@case({"topology": TREE})
def relay_sgd(run):
    """Without messages: each node averages all models, each delayed by its hop distance less one."""
    x, history = run.starts, {}
    delay = np.maximum(nx.floyd_warshall_numpy(TREE, range(N)) - 1, 0)
    for t in EVERY_STEP:
        history[t] = descended(run, x, t)
        x = np.stack([np.mean([history[t - d][j] for j, d in enumerate(delay[i]) if d < t], 0) for i in range(N)])
        yield x


@case(GRAPH)
def power_gossip(run):
    x, edges = run.starts, [tuple(sorted(edge)) for edge in IRREGULAR.edges]
    q = {(i, j): random.normals(SEED, "power gossip", i * N + j, np.arange(FEATURES)) for i, j in edges}
    for t in EVERY_STEP:
        local = descended(run, x, t)
        x = local.copy()
        for i, j in edges:
            weight, bias = np.split(local[j] - local[i], [-CLASSES])
            p = weight.reshape(CLASSES, FEATURES) @ q[i, j]
            p /= np.linalg.norm(p)
            q[i, j] = p @ weight.reshape(CLASSES, FEATURES)
            x[[i, j]] += np.outer([W[i, j], -W[i, j]], np.append(np.outer(p, q[i, j]), bias))
        yield x


@case(GRAPH | ATTACKED)
def robust_gossip(run):
    x = run.starts
    for t in EVERY_STEP:
        x = descended(run, x, t)
        x = np.stack([trimmed(np.vstack([x[i], flipped(x)[list(IRREGULAR[i])]])) for i in range(N)])
        yield x[HONEST]


@case(GRAPH | {"devices": UNEQUAL_DEVICES})
def ad_psgd(run):
    """One event at a time, in the order in which gradients finish; N events are a step."""
    x, pending = run.starts.copy(), run.gradients(run.start, 1)
    events = sorted((turn * run.ms_per_sample[i], i, turn) for i in range(N) for turn in range(1, N * STEPS + 1))
    for t in EVERY_STEP:
        for _, i, turn in events[(t - 1) * N : t * N]:
            pair = [i, neighbour(i, "gossip partner", turn)]
            x[pair] = x[pair].mean(0)
            x[i] -= lr(t) * pending[i]
            pending[i] = run.gradient(x[i], i, turn + 1)
        yield x.copy()
