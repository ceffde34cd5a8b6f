"""A stand-in card whose memory all processes share, and whose nvidia-smi shows what they use at the moment."""

import uuid
from pathlib import Path

from tests.support.stand_in_cuda import CARDS, MIB, USAGE

TOTAL = 12288
SCRIPT = """#!/bin/sh
used=0
for file in {usage}/0-*; do
  pid=${{file##*-}}
  [ -d "/proc/$pid" ] && read -r memory < "$file" || continue
  used=$((used + memory))
  case "$1" in --query-compute-apps=*) {listing} "{uuid}, $((pid + {offset})), $memory, python" ;; esac
done
case "$1" in
  --query-gpu=index,*) echo "0, {uuid}, {total}, $used, $(({total} - used)), Default, Disabled, [N/A], $((used ? 95 : 0))" ;;
  --query-gpu=driver_version*) echo "580.65.06, 8.0" ;;
  --query-compute-apps=*) ;;
  *) exit 2 ;;
esac
"""
OWN_PIDS, HOST_PIDS, NO_PIDS = "own pids", "the host's pids", "no pids"
"""What nvidia-smi lists. In a container, it is one of the last two."""


def shared_card(folder: Path, path: str, lists: str = OWN_PIDS) -> dict[str, str]:
    """Make the card in a new folder, and return the variables with which processes find it, given their PATH."""
    name, usage = f"GPU-{uuid.uuid4()}", folder / "usage"
    usage.mkdir(parents=True)
    listing, offset = ":" if lists == NO_PIDS else "echo", 2**22 if lists == HOST_PIDS else 0
    (folder / "nvidia-smi").write_text(SCRIPT.format(usage=usage, uuid=name, total=TOTAL, listing=listing, offset=offset))
    (folder / "nvidia-smi").chmod(0o755)
    return {CARDS: name, MIB: str(TOTAL), USAGE: str(usage), "PATH": f"{folder}:{path}"}
