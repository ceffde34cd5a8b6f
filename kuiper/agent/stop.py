"""Stop runs on this host, verify that nothing of them is left, and prepare them for another start."""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress

from . import timeouts
from .files import answer, has, read, remove, say, write
from .folders import other_machine, owner, write_end
from .grace import is_still_saving
from .processes import HAS_PROC, alive, in_session, marked, of_runs, send, sweep
from .protocol import FAILED, RUN_MARKER, STATE_FILES, STILL_SAVING, Identity, Survivors
from .trial import abandoned


def stop_command(words: list[str]) -> int:
    """Run `stop RUN_ID,... GRACE FOLDER...`: stop these processes and the rest of their runs. Safe to repeat."""
    run_ids, grace, folders = words[0].split(","), float(words[1]), words[2:]
    procs: dict[str, Identity | None] = {}
    for folder in folders:
        if os.path.isdir(folder) and not has(folder, "exit.json"):
            _request_stop(folder, grace, is_default=words[1].startswith("+"))
            procs[folder] = read(folder, "proc.json")
    foreign = [folder for folder in procs if other_machine(folder)]
    stopped = [folder for folder, proc in procs.items() if folder not in foreign and (proc is None or alive(proc))]
    _await_owners(list(procs), foreign, grace + timeouts.LEFTOVER_GRACE + timeouts.STOP_MARGIN)
    if any(is_still_saving(folder) and (owner(folder) or other_machine(folder)) for folder in procs):
        return STILL_SAVING
    names = list(map(_marker, folders))  # two hosts of a job may be one machine
    # macOS hides the markers of Apple's programs, such as the shell of setup commands
    sessions = [] if HAS_PROC else [proc["pid"] for proc in procs.values() if proc and alive(proc)]
    sweep(abandoned, 0)
    left = sweep(
        lambda: of_runs(run_ids, names) + [who for session in sessions for who in in_session(session)],
        min(grace, timeouts.LEFTOVER_GRACE),
    )
    for folder in stopped if not left else ():
        if not has(folder, "exit.json"):  # it never started, or its agent had been killed
            proc = procs[folder]
            attempts, started = (proc.get("attempt", 0), proc.get("started")) if proc else (0, None)
            write_end(folder, "stopped", attempts=attempts, started=started, tries=1)
    return _report(left + _foreign_agents(foreign))


def _marker(folder: str) -> str:
    """Return the name that marks the process of a folder: worker_1, or worker_1+2 in RUN_ID+2 after a second move."""
    marker: str = (read(folder, "agent.json") or {}).get("process", "")
    if "+" in marker:  # A run that was resumed in a copy of its project has markers of its own.
        return marker
    run_dir, name = os.path.split(folder)
    return name + "".join(os.path.basename(run_dir).partition("+")[1:])


def _request_stop(folder: str, grace: float, is_default: bool) -> None:
    """Write the file `stop`, with the grace period that the agent should allow."""
    path = os.path.join(folder, "stop")
    try:
        write(path, {"grace": grace, "default_grace": is_default}, sync=False)
    except OSError as error:
        say("cannot write %s: %s" % (path, error))
        with suppress(OSError):  # the signal still reaches the agent
            os.link(os.path.join(folder, "agent.json"), path)  # needs no disk space, and has a key `grace` too


def _await_owners(folders: list[str], foreign: list[str], seconds: float) -> None:
    """Send SIGTERM to each owner of these folders, and wait until none is left here or on other machines.

    The queue survives the signal: it only looks for `stop` files. It may also hand a folder to an agent meanwhile.
    """
    signalled: list[Identity] = []
    deadline = time.monotonic() + seconds
    while True:
        owners = {folder: who for folder, who in zip(folders, map(owner, folders)) if who}
        folders = list(owners)
        for who in owners.values():
            if who not in signalled:
                signalled.append(who)
                send(who, signal.SIGTERM)
        if time.monotonic() > deadline or not (owners or any(map(other_machine, foreign))):
            return
        time.sleep(0.02)


def _foreign_agents(folders: list[str]) -> list[Identity]:
    """Return the agents of these folders that still run on other machines."""
    locks = [read(folder, "agent.lock") for folder in folders if other_machine(folder)]
    return [who for who in locks if who]


def _report(left: list[Identity]) -> int:
    answer(Survivors(left=left))
    return FAILED if left else 0


def renew_command(words: list[str]) -> int:
    """Run `renew RUN_ID,... FOLDER...`: remove the state files of these processes, unless any of them is alive."""
    run_ids, folders = words[0].split(","), words[1:]
    left = of_runs(run_ids, list(map(_marker, folders))) + _foreign_agents(folders)
    left += [who for who in map(owner, folders) if who and who not in left]
    for folder in folders if not left else ():
        for name in STATE_FILES:
            remove(folder, name)
    return _report(left)


def sweep_command(words: list[str]) -> int:
    """Run `sweep RUN_ID`: end every process on this host that is marked with the run."""
    return FAILED if sweep(lambda: marked(**{RUN_MARKER: words[0]}), timeouts.LEFTOVER_GRACE) else 0
