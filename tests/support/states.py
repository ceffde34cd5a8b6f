"""What agents report about their processes."""

from typing import Any

BOOT = "boot-1"
IDENTITY = {"boot_id": BOOT, "pid": 42, "start_time": 7}
NOTHING: dict[str, Any] = {
    "proc.json": None, "exit.json": None, "heartbeat": None, "agent": None,
    "alive": False, "agent_alive": False, "staged": False, "stop": False, "after": None, "metrics": "",
}  # fmt: skip
RUNNING = {
    **NOTHING, "staged": True, "agent": IDENTITY, "proc.json": IDENTITY, "alive": True, "agent_alive": True
}  # fmt: skip
ENDED = {"code": 0, "signal": None, "reason": "finished", "first_error": None, "started": 1.0, "ended": 50.0}
