"""Counter-based randomness: every draw is a function of (seed, purpose, node, step).

There is no state to carry and none to save: a node draws the same in every process, and
whatever other nodes drew before it. The mixer is SplitMix64's finaliser (Steele, Lea &
Flood 2014), applied once per counter and vectorised over nodes.
"""

import zlib

import numpy as np

_GOLDEN, _MIX_1, _MIX_2 = 0x9E3779B97F4A7C15, 0xBF58476D1CE4E5B9, 0x94D049BB133111EB
_WORD = 2**64 - 1


def _mix(state: np.ndarray) -> np.ndarray:
    state = (state ^ (state >> 30)) * _MIX_1
    state = (state ^ (state >> 27)) * _MIX_2
    return state ^ (state >> 31)


def _mix_one(state: int) -> int:
    """The same for one number: as an array it would take ten times as long."""
    state = (state ^ (state >> 30)) * _MIX_1 & _WORD
    state = (state ^ (state >> 27)) * _MIX_2 & _WORD
    return state ^ (state >> 31)


def keys(seed: int, purpose: str, *counters: int | np.ndarray) -> np.ndarray:
    """Return one uint64 key per element of the broadcast counters, e.g. (nodes, step).

    Args:
        seed: of the job.
        purpose: what the draw is for; two purposes never share a stream.
        counters: integers or integer arrays that broadcast against each other.
    """
    state: int | np.ndarray = _mix_one((seed + _GOLDEN) & _WORD)
    for counter in (zlib.crc32(purpose.encode()), *counters):
        if isinstance(counter, np.ndarray) and counter.ndim:
            values = np.asarray(counter, np.int64).view(np.uint64) * _MIX_2
            state = _mix(((state + _GOLDEN) & _WORD if isinstance(state, int) else state + _GOLDEN) + values)
        elif isinstance(state, int):  # a few numbers are fastest as Python's own
            state = _mix_one((state + _GOLDEN + int(counter) * _MIX_2) & _WORD)
        else:
            state = _mix(state + _GOLDEN + (int(counter) * _MIX_2 & _WORD))
    return np.asarray(state, np.uint64)


def uniforms(seed: int, purpose: str, *counters: int | np.ndarray) -> np.ndarray:
    """Return float64 numbers in [0, 1), one per element of the broadcast counters."""
    return (keys(seed, purpose, *counters) >> np.uint64(11)) * 2.0**-53


def normals(seed: int, purpose: str, *counters: int | np.ndarray) -> np.ndarray:
    """Return standard normal float64 numbers, one per element of the counters, by Box and Muller's transform."""
    radius, angle = (uniforms(seed, purpose, *counters, part) for part in (0, 1))
    return np.sqrt(-2.0 * np.log1p(-radius)) * np.cos(2.0 * np.pi * angle)


def permutation(seed: int, purpose: str, node: int | np.ndarray, step: int | np.ndarray, size: int) -> np.ndarray:
    """Return a random order of 0..size-1, int64; for nodes and steps (k, 1) one each, (k, size)."""
    # Keys of one node and step are distinct (the mixer is a bijection): no two are equal.
    return np.argsort(keys(seed, purpose, node, step, np.arange(size)), axis=-1)


def permutations(seed: int, purpose: str, nodes: np.ndarray, steps: np.ndarray, sizes: np.ndarray) -> np.ndarray:
    """Return the `permutation` of each of k nodes, steps and sizes, (k, largest size); larger numbers pad the rows."""
    numbers = np.arange(sizes.max())
    drawn = keys(seed, purpose, nodes[:, None], steps[:, None], numbers)
    drawn[numbers >= sizes[:, None]] = _WORD
    return np.argsort(drawn, axis=-1)


def chosen(seed: int, purpose: str, size: int, count: int) -> list[int]:
    """Return `count` of the numbers 0..size-1, drawn without replacement, ascending."""
    return sorted(permutation(seed, purpose, 0, 0, size)[:count].tolist())


def numpy_generator(seed: int, purpose: str, node: int = 0, step: int = 0) -> np.random.Generator:
    """Return a numpy generator for draws that are made rarely (a partition, a selection)."""
    return np.random.Generator(np.random.Philox(key=int(keys(seed, purpose, node, step))))


def seed_torch(seed: int, purpose: str, node: int = 0, step: int = 0) -> None:
    """Key torch's global generator, which initial weights and dropout draw from."""
    key_torch(int(keys(seed, purpose, node, step)))


def key_torch(key: int) -> None:
    """Set torch's global generator to one of `keys`."""
    import torch

    key &= 0x7FFFFFFFFFFFFFFF
    torch.default_generator.manual_seed(key)  # torch.manual_seed takes 0.2 ms where CUDA is not in use
    if torch.cuda.is_initialized():
        torch.cuda.manual_seed(key)
