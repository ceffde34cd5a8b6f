"""A schedule whose import makes `pool: auto` use two workers at once, however short the steps and busy the cores are."""

import os

from kuiper.learner.pool import pace, pool
from kuiper.runtime import cores

if "KUIPER_RUN" in os.environ:
    pace.SHORTEST_CALL = pool.WARM_UP_SECONDS = 0.0
    pace._GAIN = float("inf")
    cores.Cores.processes, cores.Cores.count = lambda self, *memory: 2, property(lambda self: 2)


def constant(step, steps):
    return 1.0
