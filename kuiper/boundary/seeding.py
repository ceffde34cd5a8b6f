"""Seeding of the global generators that the user's code draws from: torch, NumPy and `random`."""

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch

_BLOCKS = 1 << 14
"""A Mersenne Twister that has moved by more than so many blocks, about 10 million draws, counts as reseeded."""


def seed_globals(key: int) -> None:
    """Seed the three global CPU generators with a 64-bit key from `kuiper.random.keys`."""
    torch.default_generator.manual_seed(key & 0x7FFFFFFFFFFFFFFF)
    # NumPy and `random` seed the same Mersenne Twister in the same way. The last word separates their streams.
    np.random.seed([key & 0xFFFFFFFF, key >> 32, 1])
    random.seed(key)


def global_states() -> tuple[Any, ...]:
    """Return the states of the three global generators, for comparison."""
    _, words, *position = np.random.get_state()
    return torch.get_rng_state().numpy().tobytes(), np.asarray(words).tobytes(), position, random.getstate()


def set_global_states(states: tuple[Any, ...]) -> None:
    """Restore the result of `global_states`, only its first item, which is torch's, or none."""
    if states:
        torch.set_rng_state(torch.frombuffer(bytearray(states[0]), dtype=torch.uint8))
    if states[1:]:
        np.random.set_state(("MT19937", np.frombuffer(states[1], np.uint32), *states[2]))  # type: ignore[arg-type]
        random.setstate(states[3])


@contextmanager
def seeded(key: int, gpu: bool = False) -> Iterator[None]:
    """Seed the global generators within a block and restore them afterwards, so that dropout is not affected."""
    of_torch, of_python = torch.get_rng_state(), random.getstate()
    of_numpy: Any = np.random.get_state(legacy=False)
    if "key" in of_numpy["state"]:  # NumPy restores the words one by one, which is ten times faster from a list.
        of_numpy["state"]["key"] = of_numpy["state"]["key"].tolist()
    of_gpu = torch.cuda.get_rng_state() if gpu and torch.cuda.is_initialized() else None
    seed_with_gpu(key) if gpu else seed_globals(key)
    try:
        yield
    finally:
        torch.set_rng_state(of_torch)
        np.random.set_state(of_numpy)
        random.setstate(of_python)
        if of_gpu is not None:
            torch.cuda.set_rng_state(of_gpu)


class SampleSeeds:
    """Reads samples as if each were `seeded` by its own key.

    Seeding takes longer than reading a small sample, so a generator is seeded only once a read has drawn from it.
    """

    def __init__(self) -> None:
        self._seeded = 0  # items of `global_states`

    def read(self, read: Callable[[int], Any], indices: Sequence[int], keys: Sequence[int]) -> list[Any]:
        before, samples = global_states(), []
        for index, key in zip(indices, keys, strict=True):
            if self._seeded > 1:
                seed_globals(key)
            elif self._seeded:
                torch.default_generator.manual_seed(key & 0x7FFFFFFFFFFFFFFF)
            samples.append(read(index))
        after = () if self._seeded > 1 else global_states()
        if after == before:
            return samples
        used = len(before) if after[1:] != before[1:] else int(after[0] != before[0])
        set_global_states(before[:used])
        if used <= self._seeded:
            return samples
        self._seeded = used
        return self.read(read, indices, keys)


def seed_with_gpu(key: int) -> None:
    """Seed the three global CPU generators, and that of the GPU in use."""
    seed_globals(key)
    if torch.cuda.is_initialized():
        torch.cuda.manual_seed(key & 0x7FFFFFFFFFFFFFFF)


@contextmanager
def undoing_reseeds() -> Iterator[None]:
    """Restore the global generators if a block has reseeded any of them. A block that only draws keeps its effect."""
    states, seed, twisters = global_states(), torch.initial_seed(), _twister_blocks()
    of_gpu = torch.cuda.get_rng_state() if torch.cuda.is_initialized() else None
    yield
    if torch.initial_seed() != seed or not all(map(_leads_to, twisters, _twister_blocks())):
        set_global_states(states)
        if of_gpu is not None:
            torch.cuda.set_rng_state(of_gpu)


def _twister_blocks() -> list[np.ndarray]:
    """Return the current 624 words of NumPy's generator and of Python's. Unlike torch's, they forget their seeds."""
    _, words, *_ = np.random.get_state()
    return [np.asarray(words), np.array(random.getstate()[1][:-1], np.uint32)]


def _leads_to(earlier: np.ndarray, later: np.ndarray) -> bool:
    """Return True if drawing takes a Mersenne Twister from one block of words to the other."""

    def draws(block: np.ndarray) -> Iterator[bytes]:
        twister = np.random.MT19937(0)
        twister.state = {"bit_generator": "MT19937", "state": {"key": block, "pos": 0}}
        return (twister.random_raw(len(block)).tobytes() for _ in range(_BLOCKS))

    return np.array_equal(earlier, later) or next(draws(later)) in draws(earlier)
