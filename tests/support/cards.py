"""A stand-in for nvidia-smi, with the output formats of `--format=csv,noheader,nounits`."""

import os
import uuid
from pathlib import Path
from typing import Any

SCRIPT = """#!/bin/sh
cd "$(dirname "$0")"
case "$1 $2" in
  "--query-gpu=index,uuid,memory.total,memory.used,memory.free,compute_mode,display_active,mig.mode.current,utilization.gpu $FORMAT") cat cards ;;
  "--query-compute-apps=gpu_uuid,pid,used_gpu_memory,process_name $FORMAT") cat processes ;;
  --query-gpu=driver_version*) echo "580.65.06, 8.0" ;;
  *) echo 'Field is not a valid field to query.'; exit 2 ;;
esac
""".replace("$FORMAT", "--format=csv,noheader,nounits")
NO_PID = 2**22 + 1
"""Above the highest pid of Linux: a process outside of this container."""


class Smi:
    """The cards of one host. Their UUIDs are random, because claims are visible to the whole machine."""

    def __init__(self, folder: Path, count: int = 1, total: int = 10000, mode: str = "Default") -> None:
        self.folder, self.total, self.mode = folder, total, mode
        self.uuids = [f"GPU-{uuid.uuid4()}" for _ in range(count)]
        folder.mkdir(parents=True)
        (folder / "nvidia-smi").write_text(SCRIPT)
        (folder / "nvidia-smi").chmod(0o755)
        self.path = f"{folder}:{os.environ['PATH']}"
        self.show()

    def show(self, *processes: tuple[int, int, int], utilization: int = 95) -> None:
        """Report these processes, each as its card, pid and MiB. Their cards have this utilization."""
        used = [sum(memory for card, _, memory in processes if card == index) for index in range(len(self.uuids))]
        self._write("processes", [f"{self.uuids[card]}, {pid}, {memory}, python" for card, pid, memory in processes])
        self._write("cards", [
            f"{index}, {name}, {self.total}, {used[index]}, {self.total - used[index]}, {self.mode}, Disabled, [N/A], "
            f"{utilization if used[index] else 0}"
            for index, name in enumerate(self.uuids)
        ])

    def fail(self) -> None:
        """Let the query of the cards fail until the next `show`."""
        (self.folder / "cards").unlink()

    def _write(self, name: str, lines: list[str]) -> None:
        (self.folder / "new").write_text("".join(f"{line}\n" for line in lines))
        (self.folder / "new").replace(self.folder / name)


def gpu_order(memory: int = 1000, **more: Any) -> Any:
    return {"memory": memory, "index": None, "mask": None, "alone": False, "waits": True, "processes": 1, **more}
