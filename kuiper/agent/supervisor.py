"""The agent of one process: it locks the folder, runs and restarts the process, and writes exit.json."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

from . import timeouts
from .budget import Budget
from .cards import NO_CARD, Reading
from .files import first_error, has, read, remove, rotate, say, without_secrets, write
from .folders import (
    Taken,
    claim,
    markers_of,
    read_order,
    refusal,
    reserve_space,
    show_waiting,
    sign,
    take_resources,
    write_end,
)
from .grace import grace_of, is_still_saving, remove_unfinished
from .hang import HangWatch
from .import_path import setup_commands, with_variables
from .meter import Meter
from .processes import (
    become_subreaper,
    default_signals,
    full_identity,
    next_signal,
    offspring,
    reap,
    send,
    signal_group,
    suspended,
    sweep,
)
from .protocol import (
    ALLOCATOR,
    ALLOCATOR_LOG,
    ATTEMPT,
    CANNOT_START,
    ENDPOINT,
    FAILED,
    FINISHED,
    FOLLOWS,
    GPU,
    LISTENER,
    PULSE,
    QUEUED,
    READY,
    REQUEUES,
    RESTARTS_USED,
    STOPPED_ELSEWHERE,
    WAITING,
    Handover,
    Heartbeat,
    Identity,
    Order,
)
from .sharing import Share
from .start import AGENT_SIGNALS, block_signals
from .survey import ask_smi

TICK = 0.25
TERMINATED = -signal.SIGTERM, 128 + signal.SIGTERM
SERVER_KNOWS = 4, 100
"""Exit codes of a process that has lost the server, or that ends because the job has failed."""

# Arguments: whether to choose the interpreter, the number of setup commands, those commands, and the final command.
# Each setup command is evaluated by itself, without arguments or input, so an unbalanced quote cannot swallow the next
# one. Ending the shell early (`exit`, `set -u`) counts as a failure. The final command is never parsed.
SETUP = """
kuiper_failed() { trap - EXIT; echo "setup command failed: $kuiper_line" >&2; exit %d; }
kuiper_choose=$1; kuiper_setup=("${@:3:$2}"); kuiper_command=("${@:$(($2 + 3))}"); set --
kuiper_python3=$(type -P python3); kuiper_python=$(type -P python)
for kuiper_line in "${kuiper_setup[@]}"; do
  trap kuiper_failed EXIT
  eval "$kuiper_line" </dev/null || kuiper_failed
done
trap - EXIT; set +eu
if [[ $kuiper_choose ]]; then
  for kuiper_name in python3 python; do
    kuiper_before=kuiper_$kuiper_name kuiper_now=$(type -P $kuiper_name)
    if [[ $kuiper_now && $kuiper_now != "${!kuiper_before}" ]]; then kuiper_command[0]=$kuiper_now; break; fi
  done
fi
exec "${kuiper_command[@]}"
"""


def with_setup(commands: Sequence[str], argv: Sequence[str], choose: bool = False, code: int = FAILED) -> list[str]:
    """Return a command line that runs the user's setup commands in one shell, which then executes `argv`.

    Args:
        choose: if the commands put another Python first on PATH, it replaces the first word of `argv`.
        code: the exit code if one of the commands fails.
    """
    if not commands:
        return list(argv)
    return ["bash", "-c", SETUP % code, "kuiper", "1" if choose else "", str(len(commands)), *commands, *argv]


class Supervisor:
    """Runs one process until it has ended for good.

    Attributes:
        pid: the pid of the current attempt; None if that could not be started.
        interrupted: why the agent ends the process: "stopped", "duration", or "again" to continue in a requeued job.
    """

    def __init__(self, folder: str, order: Order, resources: Handover) -> None:
        self.folder, self.order = folder, order
        self.secrets, self.listener = resources["secrets"], resources["listener"]
        self._meter = Meter(folder, order)
        self._share = Share(folder, order, resources, self._meter)
        self.cards = self._share.cards
        self.log = os.path.join(folder, "log")
        self.began = time.monotonic()
        self.last_beat: float | None = None
        self.kill_at: float | None = None
        self._scheduler_kill_at = float("inf")
        self.interrupted: str | None = None
        self.pid: int | None = None
        self.attempts = 0
        self.got_sigterm = False
        self._followed = self._repeated = 0
        self._pulse = os.path.join(folder, "pulse")
        self._hung = self._last_failure = ""
        self._is_stuck = self._has_killed = False
        self._budget = Budget(folder, order) if "failures" in order else None
        self._has_trained = False

    def run(self) -> None:
        """Run the process, restart it as often as `retry` allows, and write exit.json."""
        started = time.time()
        while True:
            code, error = self._attempt()
            if not self.interrupted and code and has(self.folder, FINISHED):
                say("it ended with %d after it had finished" % code)
                code, error = 0, None
            if code and self.pid and not (self.interrupted or self._is_stuck) and self._share.ask_to_be_alone():
                self._wait_until_alone(code, error)
                continue
            failed = not self.interrupted and code != 0 and code not in self.order.get("final_codes", ())
            if not failed or self.pid is None or self._is_stuck or not self._may_restart(code):
                break
            if self._budget and (missing := self._report_missing_card()):
                code, error = FAILED, missing
                break
            if code and code != FOLLOWS:
                self._last_failure = _failure_text(code, error)
            self._pause(self._budget.pause if self._budget else timeouts.restart_pause())
            if self.interrupted or self._job_has_ended():
                error = self._error(0, 0) if self.interrupted == "duration" else error
                break
        reason = self.interrupted or ("not started" if self.pid is None else "finished" if code == 0 else "failed")
        if reason != "again":
            died_of = ""
            if self.interrupted and code and code < 0 and code not in TERMINATED and not self._has_killed:
                died_of = _signal_text(-code)
                say("the process died of %s" % died_of)
            write_end(self.folder, reason, code, error, self.attempts, started, cause=self.interrupted, died_of=died_of)
        _report_ready()
        is_news = reason == "failed" and code not in SERVER_KNOWS
        is_awaited = self._budget and reason in ("failed", "not started") and not self._has_trained
        if (is_news or is_awaited) and self.order.get("server") and not self._job_has_ended():
            self._notify_server()

    def _wait_until_alone(self, code: int, error: str | None) -> None:
        """Prepare to repeat an attempt that has failed beside other jobs. It uses up neither a restart nor time."""
        say("it has failed beside other jobs, so it runs again once it is alone")
        self._last_failure = _failure_text(code, error)
        self._repeated += 1
        show_waiting(self.folder, "it has failed beside other jobs, and waits to run again alone", again=True)
        while not (self.interrupted or self._share.is_alone()):
            self.began = time.monotonic()
            self._pause(TICK)
        self.began = time.monotonic()
        remove(self.folder, WAITING)

    def _may_restart(self, code: int | None) -> bool:
        """Count a failed attempt, and return True if a restart is left."""
        retry = self.order.get("retry", 0)
        if self._budget is None:
            self._followed = min(self._followed + (code == FOLLOWS), retry)  # as often as the server can be restarted
            return self.attempts - self._repeated - self._followed <= retry
        if not (is_left := self._budget.spend(code, self._has_trained)):
            say("no restart is left: %d in a row have led to no new checkpoint (recover.attempts)" % retry)
        return is_left

    def _report_missing_card(self) -> str:
        """If the GPU of the process has disappeared, write error.json and return its message; else return ""."""
        if not self.cards:
            return ""
        missing = set(self.cards) - {NO_CARD, *(card["uuid"] for card in Reading(ask_smi).cards(set()))}
        if not missing:
            return ""
        message = "nvidia-smi no longer lists its GPU, %s" % min(missing)
        say(message)
        with suppress(OSError):  # a full disk
            write(os.path.join(self.folder, "error.json"), {"type": "HostError", "message": message, "cause": "device"})
        return message

    def _pause(self, seconds: float) -> None:
        """Wait between two attempts, unless the process is asked to end."""
        pid, self.pid, deadline = self.pid, None, time.monotonic() + seconds  # it is reaped, and must get no signal
        while not self.interrupted and time.monotonic() < deadline:
            if next_signal([signal.SIGTERM], TICK) == signal.SIGTERM:
                self._interrupt(self._after_sigterm())
            self._tick()
        self.pid = pid

    def _job_has_ended(self) -> bool:
        """Tell if rank 0 has ended for good. Its agent holds its port open until then, also between two attempts."""
        from .ports import is_refused  # socket is slow to import

        first, server = os.path.join(self.folder, os.pardir, "ps"), self.order.get("server")
        if not server:  # else an exit.json there may be a copy from an earlier attempt
            return has(first, FINISHED) or has(first, "exit.json")
        endpoint = read(server)
        return has(first, FINISHED) or bool(endpoint and is_refused(endpoint["host"], endpoint["port"]))

    def _notify_server(self) -> None:
        """Tell a server on another host that the process will not return; one on this host reads exit.json."""
        try:
            self.pid = self.spawn("ended")  # see kuiper/run.py
        except (OSError, ValueError) as error:
            return say("cannot tell the server: %s" % error)
        deadline = time.monotonic() + timeouts.NOTIFY
        while reap(self.pid) is None and time.monotonic() < deadline:
            next_signal([signal.SIGCHLD], TICK)
        sweep(self._offspring, 0, reap)

    def _attempt(self) -> tuple[int | None, str | None]:
        """Run the process once. Return its exit code or minus its signal, and its first error."""
        self.attempts += 1
        self.pid, self._has_trained = None, False
        remove(self.folder, "error.json")
        remove(self._pulse)
        logged = os.path.getsize(self.log) if has(self.log) else 0
        self._tick()
        if has(os.path.dirname(self.folder), STOPPED_ELSEWHERE):  # A watcher was restarting the run at that moment.
            self._interrupt("stopped")
        if self.interrupted:
            return None, None
        try:
            reserve_space(self.folder)
        except OSError as error:  # an earlier attempt has used the space; this one can run without it
            say("cannot reserve room: %s" % error)
        self._meter.begin()
        self._share.begin()
        try:
            pid = self.spawn()
        except (OSError, ValueError) as error:
            return CANNOT_START, "cannot start %s: %s" % (self.order["argv"][0], error)
        proc: Identity = {**full_identity(pid), "attempt": self.attempts, "started": time.time()}
        if self._hung:
            proc["hung"] = self._hung
        elif self._last_failure:
            proc["last_failure"] = self._last_failure.splitlines()[0]
        if self._budget:
            proc["failures"] = self._budget.failures
        try:
            write(os.path.join(self.folder, "proc.json"), proc)
        except OSError as error:  # nobody could find the process again
            signal_group(pid, signal.SIGKILL)
            reap()
            return CANNOT_START, "cannot write proc.json: %s" % error
        self.pid, self.last_beat = pid, None
        self._tick()
        _report_ready()
        code, hung = self._wait(pid)
        self._hung = hung or self._hung
        why = hung or self._error(logged, code)
        self._share.update()
        sweep(self._offspring, timeouts.LEFTOVER_GRACE, reap)
        self._meter.end(has_succeeded=code == 0)
        remove_unfinished(self.folder)
        if not self.interrupted and code in TERMINATED:  # Slurm also sends SIGTERM to the process, which may end first
            self.got_sigterm = self.got_sigterm or next_signal([signal.SIGTERM], timeouts.SIGTERM_LAG) == signal.SIGTERM
            self.interrupted = self._after_sigterm() if self.got_sigterm else None
        if not (self.interrupted or hung) and code < 0:
            say("the process died of %s" % _signal_text(-code))
        return code, why

    def _after_sigterm(self) -> str:
        """Return why the process is interrupted. In a job that may be requeued, its script decides if that is final."""
        if REQUEUES in os.environ and not has(self.folder, "stop"):
            with suppress(OSError):  # a full disk
                write(os.path.join(self.folder, "stop"), {"again": True})
        return "again" if REQUEUES in os.environ and (read(self.folder, "stop") or {}).get("again") else "stopped"

    def _error(self, logged: int, code: int) -> str | None:
        if self.interrupted == "duration":
            return "limits.duration (%g s) is over" % (self.order["duration"] or 0)
        return without_secrets(first_error(self.folder, logged, killed=code == -signal.SIGKILL), self.secrets)

    def _wait(self, pid: int) -> tuple[int, str]:
        """Wait for the end of the process, and do the periodic work meanwhile. Return its code, and why it hung."""
        limit = self.order.get("hang")
        watch = HangWatch(self._pulse, pid, limit, self.order.get("hang_factor", 0.0)) if limit else None
        code, hung, stuck_at = reap(self.pid), "", float("inf")
        while code is None:
            self.got_sigterm |= next_signal(AGENT_SIGNALS, TICK) == signal.SIGTERM
            code = reap(self.pid)  # first: a process that has already ended does not count as stopped
            if code is None and self.got_sigterm:
                self._interrupt(self.interrupted or self._after_sigterm())
                if self._budget and REQUEUES in os.environ and "grace" not in (read(self.folder, "stop") or {}):
                    self._scheduler_kill_at = min(self._scheduler_kill_at, time.monotonic() + timeouts.SCHEDULER_GRACE)
            if code is None:
                self._tick()
                self._meter.update(pid)
                self._share.update()
            if code is None and watch and not (hung or self.interrupted) and (hung := watch.verdict()):
                say("the process is killed: %s" % hung)
                signal_group(pid, signal.SIGKILL)
                stuck_at = time.monotonic() + timeouts.KILL
            if code is None and time.monotonic() > stuck_at:
                self._is_stuck = True
                code, hung = -signal.SIGKILL, hung + "; it survives SIGKILL, so it may be stuck in a driver"
        self._has_trained = bool(watch and watch.has_trained)
        return code, hung

    def environment(self) -> dict[str, str]:
        """Return the environment of the process."""
        env = {**with_variables(os.environ, self.order), **self.secrets, **markers_of(self.order)}
        env[ATTEMPT] = str(self.attempts - 1 - self._repeated)
        env[RESTARTS_USED] = str(self.attempts - 1 - self._repeated - self._followed)
        env[ALLOCATOR] = os.path.join(self.folder, ALLOCATOR_LOG)
        env[PULSE] = self._pulse if self.order.get("hang") else ""
        if self.cards:
            env[GPU] = ",".join(self.cards)
        place = self.order.get("series")
        if place and place["position"]:
            env[QUEUED] = "1"
        if self.listener is not None:
            env[LISTENER] = str(self.listener)
            listen = self.order.get("listen")
            if listen and listen.get("host"):  # a scheduler's task has set the address of its node
                env.setdefault(ENDPOINT, json.dumps({"host": listen["host"]}))
        return env

    def spawn(self, *words: str) -> int:
        """Start the process in a new session, with `words` appended to its command, and return its pid."""
        order = self.order
        argv = with_setup(setup_commands(order), [*order["argv"], *words], bool(order.get("choose_python")))
        with open(self.log, "ab") as log:
            child = subprocess.Popen(
                argv, env=self.environment(), cwd=order.get("cwd") or None,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
                preexec_fn=default_signals, pass_fds=[] if self.listener is None else [self.listener],
            )  # fmt: skip
        child.returncode = 0  # keeps Popen from reaping it
        return child.pid

    def _tick(self) -> None:
        """Write a heartbeat, rotate the log, and interrupt or kill the process, each when it is due."""
        now = time.monotonic()
        if (self.pid and self.last_beat is None) or (self.last_beat and now - self.last_beat >= timeouts.HEARTBEAT):
            self.last_beat = now
            beat = Heartbeat(time=time.time(), attempt=self.attempts, suspended=bool(self.pid and suspended(self.pid)))
            if REQUEUES in os.environ:
                beat["requeues"] = True
            try:
                write(os.path.join(self.folder, "heartbeat"), beat, sync=False)
            except OSError as error:  # a full disk must not end the job
                say("cannot write a heartbeat: %s" % error)
            rotate(self.log, self.order.get("log_bytes") or 64 << 20, self.order.get("log_keep") or 3)
        if has(self.folder, "stop"):
            self._interrupt("again" if (read(self.folder, "stop") or {}).get("again") else "stopped")
        duration = self.order.get("duration")
        if duration is not None and now - self.began > duration:
            self._interrupt("duration")
        is_late = self.kill_at is not None and now > self.kill_at and not is_still_saving(self.folder)
        if is_late or now > self._scheduler_kill_at:
            self._has_killed = True
            for who in self._offspring():
                send(who, signal.SIGKILL)

    def _interrupt(self, reason: str) -> None:
        """Send SIGTERM to the process group, once. `_tick` sends SIGKILL after the shortest grace period so far."""
        grace, _ = grace_of(self.folder)
        self.kill_at = min(self.kill_at or float("inf"), time.monotonic() + grace)
        if not self.interrupted:
            self.interrupted = reason
            if self.pid:  # not reaped yet, so the pid is still its own
                signal_group(self.pid, signal.SIGTERM)

    def _offspring(self) -> list[Identity]:
        return offspring(self.pid, **markers_of(self.order))


def _failure_text(code: int, error: str | None) -> str:
    return _signal_text(-code) if code < 0 else error or "exit code %d" % code


def _signal_text(number: int) -> str:
    name = next((one.name for one in signal.Signals if one == number), "unknown")
    hint = "; the kernel sends it when memory runs out" if number == signal.SIGKILL else ""
    return "signal %d (%s)%s" % (number, name, hint)


def _report_ready() -> None:
    """Send the reply to whoever started this agent, and close that pipe."""
    with suppress(OSError):  # the starter is gone; the job continues
        os.write(1, READY.encode() + b"\n")
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)


def supervise(folder: str, handover: Handover | None = None, kind: type[Supervisor] = Supervisor) -> None:
    """Lock a folder and run its process. Print one `Reply` as soon as the process runs or cannot be started."""
    try:
        lock = claim(folder, handover["queue"] if handover else None)
        order = read_order(folder)
        supervisor = kind(folder, order, handover or take_resources(folder, order))
        sign(lock)
        reserve_space(folder)
    except (Taken, OSError) as error:  # not to the log, which may be on a full disk
        print(refusal(folder, error).line(), flush=True)
        return
    become_subreaper()
    block_signals()
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    supervisor.run()


def supervise_command(words: list[str]) -> int:
    """Run `supervise FOLDER [handed]`. With the second word, standard input has the queue's `Handover`."""
    try:
        handover = json.load(sys.stdin) if words[1:] else None
    except ValueError:  # the queue was killed, and the resources are lost
        return FAILED
    supervise(words[0], handover)
    return 0
