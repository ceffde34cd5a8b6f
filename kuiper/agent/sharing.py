"""The claims of a running process, which follow its peak, and its second attempt alone. Sizes are in MiB."""

from __future__ import annotations

import re
import socket
from contextlib import suppress

from .cards import AWAITED, NO_CARD, WHOLE, Claim, claim_for, claims, key_of, of_other_runs
from .files import read
from .folders import markers_of
from .host_memory import host_claim, study_of
from .meter import Meter
from .protocol import MEASURED, Handover, Order


class Share:
    """The part of its cards, and of the host's memory, that is set aside for one process.

    Attributes:
        cards: the UUIDs of the cards that the queue has chosen.
    """

    def __init__(self, folder: str, order: Order, handover: Handover, meter: Meter) -> None:
        self._folder, self._order, self._handover, self._meter = folder, order, handover, meter
        self._key, self._study = key_of(markers_of(order)), study_of(folder, order)
        self._first = [Claim(*each) for each in handover.get("claims", ())]
        self.cards = [claim.uuid for claim in self._first]
        self._is_whole_job = "memory" in order and order["memory"]["processes"] == 1
        self._is_measured = "memory" in order and order["memory"]["sharing"] == MEASURED
        self._alone_on: set[str] = set()
        self._is_waiting = False
        self._held: dict[Claim, socket.socket] = {}
        self.begin()

    def begin(self) -> None:
        """Prepare for an attempt."""
        self._is_waiting, self._kills = False, _memory_kills()
        self._shared: set[str] = set()
        self.update()

    def update(self) -> None:
        """Adapt the claims to the measured peaks, and note other jobs beside this one."""
        self._hold(self._wanted())
        if self._held and not self._is_waiting:
            places = {claim.uuid for claim in self._held} - {NO_CARD}
            others = (each for each in of_other_runs(claims(), self._key) if each.memory != AWAITED)
            self._shared |= places & {each.uuid for each in others}
            self._meter.record["has_shared"] |= bool(self._shared.intersection(self.cards))

    def ask_to_be_alone(self) -> bool:
        """After a failure that other jobs may have caused, admit no further ones and return True. This happens once."""
        cause = (read(self._folder, "error.json") or {}).get("cause")
        if self._alone_on or cause == "diverged" or not self._is_whole_job:
            return False
        may_wait = self.cards and (self._order["gpu"]["waits"] or (self._study and self._is_measured))
        if may_wait and self._shared.intersection(self.cards):
            self._alone_on.update(self.cards)
        lacked_memory = _memory_kills() > self._kills or (cause == "memory" and not self.cards)
        if lacked_memory and self._study in self._shared:
            self._alone_on.update([self._study, *self.cards])
        self._is_waiting = bool(self._alone_on)
        self._hold(self._wanted())
        return self._is_waiting

    def is_alone(self) -> bool:
        """Return True once the other jobs have ended. Of those that wait like this one, the lowest key goes first."""
        others = of_other_runs(claims(), self._key)
        later = {each.key for each in others if each.memory == AWAITED and each.key > self._key}
        return not any(each.uuid in self._alone_on - {NO_CARD} and each.key not in later for each in others)

    def _wanted(self) -> list[Claim]:
        record, (known_gpu, known_host) = self._meter.record, self._handover.get("peak", (None, None))
        wanted = list(self._first)
        if self._is_measured and (known_gpu or (record["is_settled"] and record["gpu"])):
            memory = claim_for(max(known_gpu or 0, record["gpu"] or 0), self._handover.get("card_memory"))
            wanted = [claim._replace(memory=memory) for claim in wanted]
        if self._study:
            peak = max(known_host or 0, record["host"])
            wanted.append(host_claim(self._study, self._key, peak, self._meter.host_now))
        alone = AWAITED if self._is_waiting else WHOLE
        return [claim._replace(memory=alone) if claim.uuid in self._alone_on else claim for claim in wanted]

    def _hold(self, wanted: list[Claim]) -> None:
        """Publish new claims before the old ones end, so that no queue sees a gap."""
        with suppress(OSError):  # A sandbox may forbid these sockets.
            for claim in set(wanted) - set(self._held):
                self._held[claim] = claim.hold()
        for claim in set(self._held) - set(wanted):
            self._held.pop(claim).close()


def _memory_kills() -> int:
    """Return how many processes the kernel has killed for lack of memory since the host has started."""
    with suppress(OSError), open("/proc/vmstat") as file:
        return sum(map(int, re.findall(r"(?m)^oom_kill (\d+)", file.read())))
    return 0
