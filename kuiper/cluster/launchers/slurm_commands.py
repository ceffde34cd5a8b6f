"""Slurm's query commands, and the jobs and partitions that they describe in releases 20.11 to 26.05.

A job is found by the run id at the end of its name: job ids are reused, and the answer of `sbatch` may be lost.
"""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import PurePosixPath
from typing import Any

from kuiper.cluster.hosts.host import Host
from kuiper.cluster.launchers import batch
from kuiper.cluster.launchers.base import Check
from kuiper.errors import HostError

WAITS = "PENDING", "REQUEUED", "REQUEUE_FED", "REQUEUE_HOLD", "RESV_DEL_HOLD", "SPECIAL_EXIT", "SUSPENDED"
OVER = (
    "BOOT_FAIL", "CANCELLED", "COMPLETED", "DEADLINE", "FAILED", "LAUNCH_FAILED", "NODE_FAIL", "OUT_OF_MEMORY",
    "PREEMPTED", "REVOKED", "TIMEOUT",
)  # fmt: skip
"""Any other state, also one of a later version, is that of a job that is alive."""
FIXED_LIMIT = re.compile(r"\b(?:(?:Assoc|QOS)(?:Max\w*Per(?:Job|Node)|Min)\w*|Partition(?:Time|Node)Limit)\b")
"""Slurm's reasons for a pending job that no other job's end can remove."""
SQUEUE = "squeue", "--noheader", "--me", "--all", "--states=all"
CLEAN = r"""
for name in $(env | sed -nE 's/^((SLURM|SBATCH|SQUEUE|SCANCEL|SACCT|SINFO)_[A-Za-z0-9_]*)=.*/\1/p'); do
  case $name in SLURM_CONF | SLURM_CONF_SERVER | SLURM_JWT) ;; *) unset "$name" ;; esac
done
unset WANDB_API_KEY
exec "$@"
"""


def clean(command: str) -> list[str]:
    """Return the words that run a Slurm command without the variables that it would read as options.

    An enclosing job or a profile may set them: SQUEUE_PARTITION, for example, hides the jobs of other partitions.
    sbatch copies its environment to the nodes, which get wandb's key only if `secrets` names it.
    """
    return ["sh", "-c", CLEAN, "sh", command]


def ask(host: Host, command: str, *words: str) -> str:
    """Run a Slurm command and return its output. Raises HostError if it fails, as do all queries below."""
    return batch.output_of("Slurm", host, host.run([*clean(command), *words], batch.ASK_TIMEOUT))


class Entry(batch.Entry):
    """A job of Slurm, with its own word for the state; its nodes as n[0-3,7], without those that were lost."""

    @property
    def waits(self) -> bool:
        return self.state in WAITS

    @property
    def is_active(self) -> bool:
        return self.state not in OVER

    def was_cancelled(self, node: str) -> bool:
        return self.state in ("CANCELLED", "PREEMPTED") and not self.has_lost(node)

    def has_lost(self, node: str) -> bool:
        has_nodes = self.nodes not in ("", "None assigned")  # A requeued job has none until it starts again.
        return bool(node) and has_nodes and not is_among(node, self.nodes)


def slurm_name(job_name: str, run_id: str = "") -> str:
    """Return the name that squeue shows for a run. Jobs of release 0.3.0 and earlier are named by the run id alone."""
    return re.sub(r"[^\w./=+-]", "_", job_name, flags=re.ASCII)[:200] + (run_id and f"@{run_id}")


def jobs(host: Host, prefix: str = "") -> dict[str, Entry]:
    """Return this user's newest job of each run, by run id; only those whose names begin with `prefix`."""
    return parsed(ask(host, *SQUEUE, "--format=%i|%j|%T|%N|%r"), prefix)


def allocations(host: Host) -> dict[PurePosixPath, list[batch.Entry]]:
    """Return this user's allocations of packed studies, by their working directories."""
    found: dict[PurePosixPath, list[batch.Entry]] = {}
    for line in ask(host, *SQUEUE, "--format=%i|%j|%T|%N|%r|%Z").splitlines():
        *job, folder = line.split("|", 5)
        for name, entry in parsed("|".join(job)).items():
            if name.endswith(".pack"):
                found.setdefault(PurePosixPath(folder), []).append(entry)
    return found


def recorded(host: Host, run_ids: Sequence[str]) -> dict[str, Entry]:
    """Return jobs that have ended long ago, by run id; none where Slurm keeps no accounts.

    Args:
        run_ids: each begins with its date on the submitter's clock.
    """
    if not run_ids:
        return {}
    first = date.fromisoformat(min(run_ids)[:8]) - timedelta(days=2)  # time zones differ by up to 26 hours
    words = ["sacct", "--noheader", "--parsable2", "--allocations", "--format=JobID,JobName,State,NodeList"]
    # Without --state, sacct omits jobs that were cancelled while held or dependent. It would also list a job that lost
    # a node as RESIZING, and one that the controller lost in a crash as running for ever.
    ended = ["--state=BF,CA,CD,DL,F,NF,OOM,PR,TO", f"--starttime={first}", "--endtime=now"]
    try:
        return {name: entry for name, entry in parsed(ask(host, *words, *ended)).items() if name in run_ids}
    except HostError:
        return {}


def parsed(lines: str, prefix: str = "") -> dict[str, Entry]:
    """Read lines of NUMBER|NAME|STATE|NODES|REASON into the newest job of each run id."""
    found: dict[str, Entry] = {}
    for line in lines.splitlines():
        number, name, state, nodes, reason = (part.strip() for part in (f"{line.strip()}||||").split("|", 4))
        run_id, reason = name.rpartition("@")[2], reason.rstrip("|")
        is_newest = number.isdigit() and (run_id not in found or int(found[run_id].number) < int(number))
        if is_newest and state and name.startswith(prefix):
            found[run_id] = Entry(int(number), state.split()[0].rstrip("+"), "" if reason == "None" else reason, nodes)
    return found


def is_among(name: str, nodes: str) -> bool:
    """Return whether a node is one of those that Slurm writes as n[0-3,7],gpu1."""
    for group in re.findall(r"(?:\[.*?\]|[^,\[])+", nodes):
        texts = re.split(r"\[(.*?)\]", group)
        found = re.fullmatch(r"(\d+)".join(map(re.escape, texts[::2])), name)
        if found and all(map(_is_within, found.groups(), texts[1::2])):
            return True
    return False


def _is_within(number: str, ranges: str) -> bool:
    """Return whether a number is in ranges like 0-3,7."""
    bounds = [(first, last or first) for first, _, last in (one.partition("-") for one in ranges.split(","))]
    return any(int(first) <= int(number) <= int(last) for first, last in bounds)


@dataclass
class Partition:
    """A partition of Slurm.

    Attributes:
        state: up, down, drain or inact.
        limit: longest time of a job, as 1-12:00:00 or infinite.
        usable: nodes that are idle or at work, of all `nodes`.
        gpus: True if a node has one.
    """

    is_default: bool
    state: str
    limit: str
    usable: int = 0
    nodes: int = 0
    gpus: bool = False

    @property
    def seconds(self) -> float:
        """The limit in seconds."""
        parts = re.findall(r"\d+", self.limit)[::-1]
        return sum(int(part) * unit for part, unit in zip(parts, (1, 60, 3600, 86400), strict=False)) or math.inf


def partitions(host: Host) -> dict[str, Partition]:
    """Return the partitions by name."""
    found: dict[str, Partition] = {}
    lines = ask(host, "sinfo", "--noheader", "--all", "--format=%P|%a|%l|%F|%G")  # one for each kind of node
    for name, state, limit, busy, idle, nodes, gres in re.findall(
        r"(\S+)\|(\w+)\|(\S+)\|(\d+)/(\d+)/\d+/(\d+)\|(.*)", lines
    ):
        partition = found.setdefault(name.removesuffix("*"), Partition(name.endswith("*"), state, limit))
        partition.usable += int(busy) + int(idle)
        partition.nodes += int(nodes)
        partition.gpus |= "gpu" in gres
    return found


def check_partitions(known: Mapping[str, Partition], options: Mapping[str, Any]) -> list[Check]:
    """Check the partitions that the options of launcher.slurm name, or the default one.

    Only an unknown name is wrong: a QOS may lift a limit, and a site may move a job to another partition.
    """
    default = [name for name, partition in known.items() if partition.is_default]
    names = options["partition"].split(",") if options["partition"] else default
    return [_check(name, known, options) for name in names]


def _check(name: str, known: Mapping[str, Partition], options: Mapping[str, Any]) -> Check:
    if name not in known:
        remedy = f"set launcher.slurm.partition to one of {', '.join(known)}"
        return Check("partition", "wrong", f"there is no partition {name}", remedy)
    partition = known[name]
    said = (
        f"{name} is {partition.state}, {partition.usable} of {partition.nodes} nodes work, time limit {partition.limit}"
    )
    if (options["time"] or 0) > partition.seconds:
        remedy = f"set launcher.slurm.time to {partition.seconds / 60:.0f}m or less; checkpoints carry a job further"
        return Check("partition", "warning", said, remedy)
    if options["gpus"] and not partition.gpus:
        others = ", ".join(other for other in known if known[other].gpus)
        remedy = f"set launcher.slurm.partition to one of {others}" if others else "set launcher.slurm.gpus to 0"
        return Check("partition", "warning", f"{name} has no GPUs", remedy)
    if partition.state != "up" or not partition.usable:
        return Check("partition", "warning", said, "no job starts there now: wait, or choose another partition")
    return Check("partition", "ok", said)
