"""Let the jobs of a study share the memory of their host. Sizes are in MiB.

Each running job holds a claim as on a card (see cards.py), with a name of the study in place of a UUID. Its size is the
memory that the job is expected to take beyond what it has now.
"""

from __future__ import annotations

import os
import zlib

from .cards import MARGIN, WHOLE, Claim, claims
from .folders import runs_folder
from .processes import HAS_PROC
from .protocol import NO_MEMORY, Order
from .survey import available_memory


def study_of(folder: str, order: Order) -> str:
    """Return the name under which a process claims its host's memory; "" unless it is a whole job of a study."""
    if not (HAS_PROC and order.get("series") and "memory" in order and order["memory"]["processes"] == 1):
        return ""
    return "host-%d-%d" % (os.getuid(), zlib.crc32(os.fsencode(runs_folder(folder))))


def host_claim(study: str, key: int, peak: int, in_use: int = 0) -> Claim:
    """Return the claim of a job, given its key and its peak."""
    return Claim(study, os.getuid(), max(0, int(MARGIN * peak) - in_use), key)


def host_obstacle(claim: Claim, is_limited: bool) -> str:
    """Return why a job has to wait for others of its study, or "". With `is_limited`, its claim has to fit."""
    others = [each.memory for each in claims() if each.uuid == claim.uuid and each.key != claim.key]
    waiting = "%s on %s: " % (NO_MEMORY, os.uname().nodename)
    if any(memory >= WHOLE for memory in others):
        return waiting + "a job that has run out of memory runs again, alone"
    if not (others and is_limited):
        return ""
    available = max(0, (available_memory() >> 20) - sum(others))
    return waiting + "it has %d of the %d MiB needed" % (available, claim.memory) if available < claim.memory else ""
