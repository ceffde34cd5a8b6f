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
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

from .files import user_name
from .processes import environ
from .protocol import PROCESS_MARKER, RUN_MARKER, Card, GpuOrder

CARD_FIELDS = (
    "index,uuid,memory.total,memory.used,memory.free,compute_mode,display_active,mig.mode.current,utilization.gpu"
)
PROCESS_FIELDS = "gpu_uuid,pid,used_gpu_memory,process_name"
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


def claims() -> set[Claim]:
    """Return the claims of all accounts."""
    with suppress(OSError), open("/proc/net/unix", errors="replace") as file:
        found = re.findall(r" @kuiper-card:([\w-]+):([0-9]+):([0-9]+):([0-9]+):", file.read())
        return {Claim(uuid, *map(int, numbers)) for uuid, *numbers in found}
    return set()


def key_of(markers: Mapping[str, str]) -> int:
    """Return the key of the claim of the process with these environment variables."""
    return zlib.crc32(os.fsencode("%s/%s" % (markers.get(RUN_MARKER), markers.get(PROCESS_MARKER))))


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
        running = listed and ask("--query-compute-apps=" + PROCESS_FIELDS, "--format=csv,noheader,nounits")
        self.failed = listed is None or running is None
        self._rows = [] if self.failed else [row for row in _rows(listed, 9) if row[0].isdigit()]
        self._processes = [
            _Process(uuid, _number(memory) or 0, name, *_owner(pid)) for uuid, pid, memory, name in _rows(running, 4)
        ]

    def cards(self, claimed: set[Claim]) -> list[Card]:
        """Return the cards in nvidia-smi's order."""
        started = {claim.key for claim in claimed if claim.uuid == STARTED}
        return [self._card(row, [claim for claim in claimed if claim.uuid == row[1]], started) for row in self._rows]

    def _card(self, row: list[str], claimed: list[Claim], started: set[int]) -> Card:
        index, uuid, total, used, free, mode, display, mig, utilization = row
        listed = [each for each in self._processes if each.uuid == uuid]
        processes = [each for each in listed if not (DESKTOP.fullmatch(each.name) or each.name.endswith(MPS_SERVER))]
        in_use = {each.key: each.memory for each in processes if each.user is not None}
        # In a container, pids are those of the host. Our processes use at least as much as the smallest hidden ones.
        hidden = sorted(each.memory for each in processes if each.user is None)
        unseen = sorted((claim.memory, claim.key) for claim in claimed if claim.key in started - in_use.keys())
        is_explained = bool(in_use or unseen)  # utilization is not given per process, so it may be all theirs
        in_use.update({key: memory for (_, key), memory in zip(unseen, hidden)})
        users = {user_name(each.user) for each in processes if each.user is not None}
        users |= {user_name(claim.user) for claim in claimed}
        unlisted = (_number(used) or 0) - sum(each.memory for each in listed)  # some containers list no processes
        has_hidden = hidden or (display != "Enabled" and unlisted > UNLISTED)
        if has_hidden and not is_explained and (_number(utilization) or 0) >= BUSY:
            users.add(HIDDEN)
        is_shared = mode != "Prohibited" and (_has_mps_daemon() or any(MPS_SERVER in each.name for each in listed))
        free_memory, unused = _number(free), sum(max(0, claim.memory - in_use.get(claim.key, 0)) for claim in claimed)
        return {
            "index": int(index), "uuid": uuid, "total": _number(total), "free": free_memory,
            "available": None if free_memory is None else max(0, free_memory - unused),
            "users": sorted(users), "claims": len(claimed), "contexts": None if is_shared else CONTEXTS.get(mode),
            "occupied": bool(processes), "display": display == "Enabled", "mig": mig == "Enabled",
        }  # fmt: skip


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


def place(cards: Sequence[Card], orders: Sequence[GpuOrder]) -> list[tuple[Card | None, int]] | str:
    """Return a card and the memory to claim for each process of a job, or the reason why the job has to wait.

    Needs that even idle cards cannot meet are scaled down until they can, so that the job does not wait for ever.
    For the same reason, a process gets no card if the compute modes leave none for it.
    """
    idle: list[Card] = [
        {**card, "available": int(USABLE * (card["total"] or 0)) or None, "users": [], "claims": 0, "occupied": False}
        for card in cards
    ]
    needs = [order["memory"] for order in orders]
    while any(needs) and isinstance(_place(idle, orders, needs), str):
        needs = [int(USABLE * need) for need in needs]
    return _place(cards, orders, needs)


def _place(cards: Sequence[Card], orders: Sequence[GpuOrder], needs: list[int]) -> list[tuple[Card | None, int]] | str:
    """Spread processes over the cards that fit. Those with an index choose first."""
    placed: dict[int, tuple[Card | None, int]] = {}

    def beside(card: Card) -> list[int]:
        return [need for other, need in placed.values() if other is card]

    def rank(card: Card) -> tuple[bool, bool, int, int, int]:
        left = (card["available"] or 0) - sum(beside(card))
        return bool(obstacles[card["uuid"]]), bool(_others(card)), len(beside(card)), card["claims"], -left

    for number in sorted(range(len(orders)), key=lambda number: orders[number]["index"] is None):
        order, need = orders[number], needs[number]
        candidates = for_computing(cards) if order["index"] is None else [cards[order["index"]]]
        candidates = [card for card in candidates if len(beside(card)) != card["contexts"]]
        if "cards" in order:  # It waits for another card rather than doubling up.
            fewest = min((len(beside(card)) for card in candidates), default=0)
            candidates = [card for card in candidates if len(beside(card)) == fewest]
        obstacles = {card["uuid"]: _obstacle(card, order, need + sum(beside(card))) for card in candidates}
        best = min(candidates, key=rank) if candidates else None
        if best and obstacles[best["uuid"]] and order["waits"]:
            return "; ".join("GPU %d %s" % (card["index"], obstacles[card["uuid"]]) for card in candidates)
        placed[number] = best, need
    return [placed[number] for number in range(len(orders))]


def _others(card: Card) -> list[str]:
    return [user for user in card["users"] if user != user_name(os.getuid())]


def _obstacle(card: Card, order: GpuOrder, need: int) -> str:
    """Return why a card cannot take a process now, or ""."""
    if _others(card):
        return "is used by " + ", ".join(_others(card))
    if card["claims"] and (order["alone"] or card["contexts"] or card["available"] is None):
        return "runs another job of yours"
    if card["contexts"] and card["occupied"]:
        return "is in exclusive mode, and another process has it"
    if card["available"] is not None and card["available"] < need:
        return "has %d of the %d MiB needed" % (card["available"], need)
    return ""
