"""Stop runs on this host: ask, wait, sweep for their markers, and say what is left."""

from __future__ import annotations

import json
import os
import signal
import time
from typing import Any

from .files import read, say, write
from .folders import away, in_hand, write_end
from .processes import alive, in_session, marked, of_runs, send, sweep
from .protocol import RUN_MARKER, STATE_FILES
from .system import HAS_PROC
from .trial import abandoned

LEFTOVER_GRACE = 2.0
MARGIN = 8.0
"""Seconds that an agent may take on top of `grace`: it KILLs, and then sweeps."""


def stop_command(words: list[str]) -> int:
    """Stop RUN_ID[,RUN_ID...] with GRACE, in FOLDER..."""
    return stop(words[0].split(","), float(words[1]), words[2:])


def stop(run_ids: list[str], grace: float, folders: list[str]) -> int:
    """Stop runs on this host and verify it; exit code 1 names what survived. Safe to repeat."""
    before: dict[str, dict[str, Any] | None] = {}
    for folder in folders:
        if os.path.isdir(folder) and not os.path.exists(os.path.join(folder, "exit.json")):
            ask(folder, grace)
            before[folder] = read(os.path.join(folder, "proc.json"))
    others = {folder: node for folder, node in ((folder, away(folder)) for folder in before) if node}
    alive_before = {folder for folder, proc in before.items() if folder not in others and (proc is None or alive(proc))}
    asked: list[dict[str, Any]] = []
    deadline = time.monotonic() + grace + LEFTOVER_GRACE + MARGIN
    held = {folder: in_hand(folder) for folder in before}
    while True:
        held = {folder: in_hand(folder) for folder, who in held.items() if who}  # the queue hands over to an agent
        holders = [who for who in held.values() if who]
        for who in holders:
            if who not in asked:
                asked.append(who)
                send(who, signal.SIGTERM)  # the queue only looks for `stop` then
        if time.monotonic() > deadline or (not holders and not any(away(folder) for folder in others)):
            break
        time.sleep(0.02)
    names = [os.path.basename(folder) for folder in folders]  # two of a job's hosts may be one machine
    # macOS hides the markers of Apple's programs, such as the shell of setup commands
    sessions = [] if HAS_PROC else [proc["pid"] for proc in before.values() if proc and alive(proc)]
    sweep(abandoned, 0)
    left = sweep(
        lambda: of_runs(run_ids, names) + [who for session in sessions for who in in_session(session)],
        min(grace, LEFTOVER_GRACE),
    )
    for folder in alive_before if not left else ():
        if not os.path.exists(os.path.join(folder, "exit.json")):  # never started, or its agent had been killed
            proc = before[folder] or {}
            write_end(folder, "stopped", attempts=proc.get("attempt", 0), started=proc.get("started"), tries=1)
    left += at_work_elsewhere(list(others))
    print(json.dumps({"left": left}))
    return 1 if left else 0


def ask(folder: str, grace: float) -> None:
    """Leave the file `stop` with the grace that the agent then allows."""
    path = os.path.join(folder, "stop")
    try:
        write(path, {"grace": grace}, sync=False)
    except OSError as error:
        say("cannot write %s: %s" % (path, error))
        try:  # one more name of agent.json needs no room on a full disk, and has the grace of its plan
            os.link(os.path.join(folder, "agent.json"), path)
        except OSError:  # an agent is asked by signal all the same
            pass


def at_work_elsewhere(folders: list[str]) -> list[dict[str, Any]]:
    """Return identities of the agents of these folders that are at work on other machines."""
    locks = [read(os.path.join(folder, "agent.lock")) for folder in folders if away(folder)]
    return [who for who in locks if who]


def renew_command(words: list[str]) -> int:
    """Remove, for RUN_ID[,RUN_ID...], what says in FOLDER... that they have ended; exit code 1 when one is alive."""
    run_ids, folders = words[0].split(","), words[1:]
    left = of_runs(run_ids, [os.path.basename(folder) for folder in folders]) + at_work_elsewhere(folders)
    left += [who for who in map(in_hand, folders) if who and who not in left]
    for folder in folders if not left else ():
        for name in STATE_FILES:
            if os.path.exists(os.path.join(folder, name)):
                os.unlink(os.path.join(folder, name))
    print(json.dumps({"left": left}))
    return 1 if left else 0


GRACE = 2.0


def sweep_command(words: list[str]) -> int:
    """End all that carries the marker of RUN_ID; exit code 1 if something survives that."""
    return 1 if sweep(lambda: marked(**{RUN_MARKER: words[0]}), GRACE) else 0
