"""The NVIDIA GPUs of this host: their free memory, their users, and the claims of kuiper's processes.

A process appears in nvidia-smi only long after its card was chosen. So its queue, and then its agent, claims the card
by binding a name in Linux's abstract socket namespace. All accounts can list these names, they vanish with their
holder, and there is no file that another account could own or replace. Memory is in MiB.
"""

from __future__ import annotations

import os
import re
import socket
import zlib
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

from .files import user_name
from .processes import environ
from .protocol import PROCESS_MARKER, RUN_MARKER, Card, GpuOrder

CARD_FIELDS = (
    "index,uuid,memory.total,memory.used,memory.free,compute_mode,display_active,mig.mode.current,utilization.gpu"
)
PROCESS_QUERY = "--query-compute-apps=gpu_uuid,pid,used_gpu_memory,process_name", "--format=csv,noheader,nounits"
DESKTOP = re.compile(r"(\S*/)?(X|Xorg|Xwayland|gnome-shell|gnome-remote-desktop-daemon|kwin_\w+|nxnode\.bin)( .*)?")
"""Display servers. nvidia-smi lists them among the compute processes if they also use CUDA."""
MPS_SERVER = "nvidia-cuda-mps-server"
CONTEXTS = {"Prohibited": 0, "Exclusive_Process": 1, "Exclusive_Thread": 1}
"""The number of processes that a compute mode admits."""
BUSY = 10
"""Utilization in percent from which a card counts as computing."""
UNLISTED = 1024
"""Memory that may be in use on a card without a display before it counts as that of a hidden process."""
USABLE = 0.9
"""The share of its memory that an idle card is expected to have free."""
MARGIN = 1.25
"""The factor by which a claim exceeds a peak."""
WHOLE, AWAITED = 1 << 30, (1 << 30) + 1
"""In place of a claim's memory: the process admits no other job, and it also waits for those that are there to end."""
HIDDEN = "an unknown user"
NO_CARD = "none"
"""In place of a UUID: the compute modes leave no card for a process. As a mask, it hides all GPUs."""
STARTED = "started"
"""In place of a UUID: the process with this key has a CUDA context."""
_MASK_ENTRY = re.compile(r"[0-9]+|(GPU|MIG)-\S+")
_held: list[socket.socket] = []


class Claim(NamedTuple):
    """Memory on a card that is set aside for one process, which `key` identifies."""

    uuid: str
    user: int
    memory: int
    key: int

    def hold(self) -> socket.socket:
        """Publish the claim until the returned socket is closed. Several processes may hold the same claim."""
        holder = socket.socket(socket.AF_UNIX)
        holder.bind("\0kuiper-card:%s:%d:%d:%d:%s" % (*self, os.urandom(4).hex()))
        return holder


def claim_for(peak: int, total: int | None) -> int:
    """Return the memory that a job with this peak claims on a card.

    Beyond half the card it never shares, since it may size itself by the free memory, as JAX does. Below that, the
    margin alone never keeps a second such job off the card.
    """
    if total is None or 2 * peak > total:
        return WHOLE
    return min(int(MARGIN * peak), max(peak, int(USABLE * total) // 2))


def claims() -> set[Claim]:
    """Return the claims of all accounts."""
    with suppress(OSError), open("/proc/net/unix", errors="replace") as file:
        found = re.findall(r" @kuiper-card:([\w-]+):([0-9]+):([0-9]+):([0-9]+):", file.read())
        return {Claim(uuid, *map(int, numbers)) for uuid, *numbers in found}
    return set()


def key_of(markers: Mapping[str, str]) -> int:
    """Return the key of the claim of the process with these environment variables."""
    run, process = (zlib.crc32(os.fsencode(markers.get(name, ""))) for name in (RUN_MARKER, PROCESS_MARKER))
    return run << 32 | process


def of_other_runs(claimed: Iterable[Claim], key: int | None) -> list[Claim]:
    """Return the claims that do not belong to the run of the process with a key."""
    return [claim for claim in claimed if key is None or claim.key >> 32 != key >> 32]


def announce_context() -> None:
    """Tell the queues that this process, if it has a claim, is now among those on its card, even if it is hidden."""
    key = key_of(os.environ)
    if any(claim.key == key for claim in claims()):
        _held.append(Claim(STARTED, os.getuid(), 0, key).hold())


class _Process(NamedTuple):
    """A process on a card. `user` and `key` are None if it is hidden."""

    uuid: str
    memory: int
    name: str
    user: int | None
    key: int | None


class Reading:
    """One reading of nvidia-smi. It prints `[N/A]` or `[Insufficient Permissions]` for values that it cannot tell.

    Args:
        ask: returns the output of nvidia-smi for some options, or None if that fails.

    Attributes:
        failed: True if nvidia-smi gave no answer.
    """

    def __init__(self, ask: Callable[..., str | None]) -> None:
        listed = ask("--query-gpu=" + CARD_FIELDS, "--format=csv,noheader,nounits")
        running = listed and ask(*PROCESS_QUERY)
        self.failed = listed is None or running is None
        self._rows = [] if self.failed else [row for row in _rows(listed, 9) if row[0].isdigit()]
        self._processes = _processes(running)

    def cards(self, claimed: set[Claim], asker: int | None = None) -> list[Card]:
        """Return the cards in nvidia-smi's order, as the process with the key `asker` finds them."""
        started = {claim.key for claim in claimed if claim.uuid == STARTED}
        return [self._card(row, [one for one in claimed if one.uuid == row[1]], started, asker) for row in self._rows]

    def _card(self, row: list[str], claimed: list[Claim], started: set[int], asker: int | None) -> Card:
        index, uuid, total, used, free, mode, display, mig, utilization = row
        listed = [each for each in self._processes if each.uuid == uuid]
        processes = [each for each in listed if not (DESKTOP.fullmatch(each.name) or each.name.endswith(MPS_SERVER))]
        in_use: Counter[int | None] = Counter()
        for each in processes:
            if each.user is not None:
                in_use[each.key] += each.memory
        # In a container, pids are those of the host. Our processes use at least as much as the smallest hidden ones.
        hidden = sorted(each.memory for each in processes if each.user is None)
        unseen = sorted((claim.memory, claim.key) for claim in claimed if claim.key in started - in_use.keys())
        is_explained = bool(in_use or unseen)  # utilization is not given per process, so it may be all theirs
        for (_, key), memory in zip(unseen, hidden):
            in_use[key] = memory
        users = {user_name(each.user) for each in processes if each.user is not None}
        users |= {user_name(claim.user) for claim in claimed}
        unlisted = (_number(used) or 0) - sum(each.memory for each in listed)  # some containers list no processes
        unclaimed = max(0, unlisted)
        for memory, key in unseen[len(hidden) :]:
            in_use[key] = min(memory, unclaimed)
            unclaimed -= in_use[key]
        has_hidden = hidden or (display != "Enabled" and unlisted > UNLISTED)
        if has_hidden and not is_explained and (_number(utilization) or 0) >= BUSY:
            users.add(HIDDEN)
        is_shared = mode != "Prohibited" and (_has_mps_daemon() or any(MPS_SERVER in each.name for each in listed))
        others = of_other_runs(claimed, asker)  # A job's hosts may be one machine under several names.
        free_memory, unused = _number(free), sum(max(0, claim.memory - in_use[claim.key]) for claim in others)
        return {
            "index": int(index), "uuid": uuid, "total": _number(total), "free": free_memory,
            "available": None if free_memory is None else max(0, free_memory - unused),
            "users": sorted(users), "claims": len(claimed), "contexts": None if is_shared else CONTEXTS.get(mode),
            "has_jobs": bool(others), "is_taken": any(claim.memory >= WHOLE for claim in others),
            "occupied": bool(processes), "display": display == "Enabled", "mig": mig == "Enabled",
        }  # fmt: skip


def _processes(output: str | None) -> list[_Process]:
    return [_Process(uuid, _number(memory) or 0, name, *_owner(pid)) for uuid, pid, memory, name in _rows(output, 4)]


def memory_by_card(output: str, key: int) -> Counter[str]:
    """Return the memory of the processes with a key, given the output of nvidia-smi for `PROCESS_QUERY`."""
    used: Counter[str] = Counter()
    for each in _processes(output):
        if each.key == key:
            used[each.uuid] += each.memory
    return used


def _has_mps_daemon() -> bool:
    """Return True if MPS is set up. Its server starts with the first client, and all clients share its context."""
    return os.path.exists(os.path.join(os.environ.get("CUDA_MPS_PIPE_DIRECTORY", "/tmp/nvidia-mps"), "control"))


def _rows(output: str | None, columns: int) -> list[list[str]]:
    rows = [[cell.strip() for cell in line.split(",", columns - 1)] for line in (output or "").splitlines()]
    return [row for row in rows if len(row) == columns]


def _number(text: str) -> int | None:
    return int(text) if text.isdigit() else None


def _owner(pid: str) -> tuple[int | None, int | None]:
    """Return the user of a process and the key that its claim would have; None for both if it is hidden."""
    try:
        user, variables = os.stat("/proc/%d" % int(pid)).st_uid, os.fsdecode(environ(int(pid))).split("\0")
    except (OSError, ValueError):
        return None, None
    return user, key_of(dict(variable.partition("=")[::2] for variable in variables))


def visible(mask: str) -> list[str]:
    """Return the indices or UUIDs in a mask. As for CUDA, it ends before the first invalid entry, such as -1."""
    return list(takewhile(_MASK_ENTRY.fullmatch, (entry.strip() for entry in mask.split(","))))


def usable(cards: Sequence[Card], mask: str | None) -> list[Card]:
    """Return the cards of a CUDA_VISIBLE_DEVICES, in its order.

    None are returned if a mask cannot name one of them by its UUID, as under MIG or on a Jetson.
    """
    chosen = list(cards) if mask is None else []
    for entry in visible(mask or ""):
        found = [card for card in cards if entry == str(card["index"]) or card["uuid"].startswith(entry)]
        if len(found) != 1:
            break
        chosen += found
    return [] if any(card["mig"] or not visible(card["uuid"]) for card in chosen) else chosen


def for_computing(cards: Sequence[Card]) -> list[Card]:
    """Return the cards for processes without an index: neither prohibited, nor a small one that drives a display."""
    allowed = [card for card in cards if card["contexts"] != 0]
    largest = max((card["total"] or 0 for card in allowed), default=0)
    return [card for card in allowed if not (card["display"] and 2 * (card["total"] or largest) < largest)]


def has_kernels(architectures: Sequence[str], capability: float) -> bool:
    """Return False if a build for these architectures, such as sm_80, cannot run on a GPU.

    Machine code runs on later GPUs of the same major version, and PTX (compute_80) on all later ones.
    """
    own, built = round(10 * capability), re.findall(r"(sm|compute)_([0-9]+)", " ".join(architectures))
    return not built or any(int(at) <= own and (kind == "compute" or int(at) // 10 == own // 10) for kind, at in built)


def place(
    cards: Sequence[Card], orders: Sequence[GpuOrder], of_study: Container[str] = ()
) -> list[tuple[Card | None, int]] | str:
    """Return a card and the memory to claim for each process of a job, or the reason why the job has to wait.

    Needs that even idle cards cannot meet are scaled down until they can, so that the job does not wait for ever.
    For the same reason, a process gets no card if the compute modes leave none for it.

    Args:
        of_study: the UUIDs of the cards with other jobs of its study. It waits for these even without `waits`.
    """
    idle: list[Card] = [
        {**card, "available": int(USABLE * (card["total"] or 0)) or None, "users": [], "claims": 0,
         "has_jobs": False, "is_taken": False, "occupied": False}
        for card in cards
    ]  # fmt: skip
    needs = [order["memory"] for order in orders]
    while any(needs) and isinstance(_place(idle, orders, needs, ()), str):
        needs = [int(USABLE * need) for need in needs]
    placed = _place(cards, orders, needs, of_study)
    if isinstance(placed, str):
        return placed
    return [(card, WHOLE if card and _is_alone(card, order) else need) for order, (card, need) in zip(orders, placed)]


def _place(
    cards: Sequence[Card], orders: Sequence[GpuOrder], needs: list[int], of_study: Container[str]
) -> list[tuple[Card | None, int]] | str:
    """Spread processes over the cards that fit. Those with an index choose first."""
    placed: dict[int, tuple[Card | None, int]] = {}

    def beside(card: Card) -> list[int]:
        return [need for other, need in placed.values() if other is card]

    def rank(card: Card) -> tuple[bool, bool, bool, int, int, int]:
        left = (card["available"] or 0) - sum(beside(card))
        is_blocked = bool(obstacles[card["uuid"]])
        is_awaited = is_blocked and card["uuid"] in of_study
        return is_blocked, is_awaited, bool(_others(card)), len(beside(card)), card["claims"], -left

    for number in sorted(range(len(orders)), key=lambda number: orders[number]["index"] is None):
        order, need = orders[number], needs[number]
        candidates = for_computing(cards) if order["index"] is None else [cards[order["index"]]]
        candidates = [card for card in candidates if len(beside(card)) != card["contexts"]]
        if "cards" in order:  # It waits for another card rather than doubling up.
            fewest = min((len(beside(card)) for card in candidates), default=0)
            candidates = [card for card in candidates if len(beside(card)) == fewest]
        obstacles = {
            card["uuid"]: _obstacle(card, order, _need(card, order, need) + sum(beside(card))) for card in candidates
        }
        best = min(candidates, key=rank) if candidates else None
        if best and obstacles[best["uuid"]] and (order["waits"] or best["uuid"] in of_study):
            return "; ".join("GPU %d %s" % (card["index"], obstacles[card["uuid"]]) for card in candidates)
        placed[number] = best, _need(best, order, need) if best else need
    return [placed[number] for number in range(len(orders))]


def _is_alone(card: Card, order: GpuOrder) -> bool:
    """Return True if a process would share a card with no other job."""
    return order["alone"] or (order.get("is_peak", False) and claim_for(order["memory"], card["total"]) == WHOLE)


def _need(card: Card, order: GpuOrder, memory: int) -> int:
    """Return the memory that a card must have available for a process."""
    return claim_for(memory, card["total"]) if order.get("is_peak") and not _is_alone(card, order) else memory


def _others(card: Card) -> list[str]:
    return [user for user in card["users"] if user != user_name(os.getuid())]


def _obstacle(card: Card, order: GpuOrder, need: int) -> str:
    """Return why a card cannot take a process now, or ""."""
    if _others(card):
        return "is used by " + ", ".join(_others(card))
    cannot_join = _is_alone(card, order) or card["contexts"] or card["available"] is None
    if card["is_taken"] or (card["has_jobs"] and cannot_join):
        return "runs another job of yours"
    if card["contexts"] and card["occupied"]:
        return "is in exclusive mode, and another process has it"
    if card["available"] is not None and card["available"] < need:
        return "has %d of the %d MiB needed" % (card["available"], need)
    return ""
