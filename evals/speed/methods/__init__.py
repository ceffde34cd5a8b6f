"""Time per round with your own functions, against a plain PyTorch loop over the same functions."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple


class Comparison(NamedTuple):
    """A simulated job and a plain loop that does the same work. Other modules here list theirs in `COMPARISONS`.

    Attributes:
        conf: the `job_conf`, without its length, schedule and evaluation interval.
        loop: trains for one round per item of the iterator that it is given.
        length: the key of the `job_conf` that counts its rounds.
    """

    conf: Mapping[str, Any]
    loop: Callable[[Iterator[int]], None]
    length: str = "rounds"
