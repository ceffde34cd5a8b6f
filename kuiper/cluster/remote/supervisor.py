"""One process of a job, from its start to its exit.json.

What it leaves behind is found by the marker KUIPER_RUN in its environment. KUIPER_ATTEMPT there says how often it has
been started again, KUIPER_QUEUED that its run was queued, KUIPER_LISTENER which socket it listens on.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from .files import first_error, read, rotate, say, write
from .folders import Taken, claim, make_room, plan_of, sign, write_end
from .processes import become_subreaper, boot_id, default_signals, identity, machine, offspring, send, suspended, sweep
from .protocol import ATTEMPT, CANNOT_START, FINISHED, LISTENER, PROCESS_MARKER, QUEUED, RUN_MARKER
from .system import next_signal, signal_group

TICK, HEARTBEAT, RETRY_PAUSE = 0.25, 2.0, 1.0
LEFTOVER_GRACE = 2.0
ENDED, ENDED_SECONDS = "ended", 90.0
TERMINATED = -signal.SIGTERM, 128 + signal.SIGTERM
"""Exit codes of a process that was sent TERM."""
SERVER_KNOWS = 4, 100  # of a process that has lost the server, or that ends because the job has failed


class Child(Protocol):
    """The process that an agent has started."""

    pid: int
    returncode: Any


class Supervisor:
    """One process: started, watched, and its end written down.

    Args:
        folder: of the process.
        plan: what agent.json there says.
        secrets: variables of its environment that are on no disk.
        listener: the number of the socket that it listens on, if it does.
    """

    def __init__(self, folder: str, plan: dict[str, Any], secrets: dict[str, str], listener: int | None) -> None:
        self.folder, self.plan, self.secrets = folder, plan, secrets
        self.listener = listener
        self.started: float | None = None
        self.began = 0.0
        self.beaten: float | None = None
        self.kill_at: float | None = None
        self.asked: str | None = None
        self.child: Child | None = None
        self.attempts = 0
        self.terminated = False

    @property
    def over_time(self) -> bool:
        """True once it was ended as its time was over."""
        return self.asked == "duration"

    def path(self, name: str) -> str:
        """Return a file of the process."""
        return os.path.join(self.folder, name)

    def run(self, ready: Callable[[], None]) -> None:
        """Run the process, again as `retry` allows, and write exit.json; calls `ready` once it runs.

        There is no exit.json of one that was interrupted to continue in another job of Slurm.
        """
        self.started, self.began = time.time(), time.monotonic()
        while True:
            code, error = self.attempt(ready)
            if self.asked is None and code and os.path.exists(self.path(FINISHED)):
                say("it ended with %d after it had finished" % code)
                code, error = 0, None
            failed = self.asked is None and code != 0 and code not in self.plan.get("final_codes", ())
            if not failed or self.child is None or self.attempts > self.plan.get("retry", 0):
                break
            time.sleep(RETRY_PAUSE)
            if os.path.exists(os.path.join(self.folder, os.pardir, "ps", FINISHED)):  # no job is left to join
                break
        by_itself = "not started" if self.child is None else "finished" if code == 0 else "failed"
        reason = self.asked or by_itself
        if reason != "again":
            write_end(self.folder, reason, code, error, self.attempts, self.started)
        ready()
        if reason == "failed" and code not in SERVER_KNOWS and self.plan.get("server"):
            self.tell_server()

    def tell_server(self) -> None:
        """Have the server on another host told that the process will not come; on its own host it sees exit.json."""
        try:
            self.child = self.spawn(ENDED)
        except (OSError, ValueError) as error:
            return say("cannot tell the server: %s" % error)
        deadline = time.monotonic() + ENDED_SECONDS
        while self.reap() is None and time.monotonic() < deadline:
            next_signal([signal.SIGCHLD], TICK)
        sweep(self.left, 0, self.reap)

    def attempt(self, ready: Callable[[], None]) -> tuple[int | None, str | None]:
        """Run the process once; return its exit code or minus its signal, and its first error."""
        self.attempts += 1
        if os.path.exists(self.path("error.json")):
            os.unlink(self.path("error.json"))
        self.child = None
        log = self.path("log")
        said = os.path.getsize(log) if os.path.exists(log) else 0  # by attempts before
        self.check()
        if self.asked:
            return None, None
        try:
            make_room(self.folder)
        except OSError as error:  # an attempt before has used it up, and this one can do without
            say("cannot reserve room: %s" % error)
        try:
            self.child = self.spawn()
        except (OSError, ValueError) as error:
            return CANNOT_START, "cannot start %s: %s" % (self.plan["argv"][0], error)
        proc = identity(self.child.pid) or {"boot_id": boot_id(), "pid": self.child.pid, "start_time": -1}
        try:
            write(self.path("proc.json"), dict(proc, attempt=self.attempts, started=time.time(), **machine()))
        except OSError as error:  # nobody could find it again
            signal_group(self.child.pid, signal.SIGKILL)
            self.reap()
            self.child = None
            return CANNOT_START, "cannot write proc.json: %s" % error
        self.beaten = None
        self.check()
        ready()
        status = self.await_end()
        code = -os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)
        late = "limits.duration (%g s) is over" % self.plan["duration"] if self.over_time else None
        why = late or first_error(self.folder, said)
        sweep(self.left, LEFTOVER_GRACE, self.reap)
        if self.asked is None and code in TERMINATED and (self.terminated or signal.SIGTERM in signal.sigpending()):
            self.asked = "stopped"  # `scancel` sends TERM to the process as well, which may end first
        return code, why

    def await_end(self) -> int:
        """Return the wait status of the process; attends to all that is due meanwhile."""
        status = self.reap()
        while status is None:
            self.terminated |= next_signal([signal.SIGCHLD, signal.SIGTERM], TICK) == signal.SIGTERM
            status = self.reap()  # first: a process that had ended by itself was not stopped
            if status is None and self.terminated:
                self.ask("stopped")
            if status is None:
                self.check()
        return status

    def environment(self) -> dict[str, str]:
        """Return the environment of the process."""
        plan = self.plan
        env = dict(os.environ)
        env.update(plan.get("env") or {})
        env.update(self.secrets)
        env.update({RUN_MARKER: plan["run_id"], PROCESS_MARKER: plan["process"]})
        env[ATTEMPT] = str(self.attempts - 1)
        if (plan.get("series") or {}).get("position"):
            env[QUEUED] = "1"
        if self.listener is not None:
            env[LISTENER] = str(self.listener)
        return env

    def spawn(self, *more: str) -> Child:
        """Start the process, with more words at the end of its command."""
        plan = self.plan
        argv = with_setup(plan.get("setup_commands") or [], [*plan["argv"], *more], bool(plan.get("choose_python")))
        handed = [] if self.listener is None else [self.listener]
        with open(self.path("log"), "ab") as log:
            return subprocess.Popen(
                argv, env=self.environment(), cwd=plan.get("cwd") or None,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                start_new_session=True, preexec_fn=default_signals, pass_fds=handed,
            )  # fmt: skip

    def check(self) -> None:
        """Do what is due: a heartbeat, a rotation, a stop request, the end of the time allowed, a KILL."""
        now = time.monotonic()
        if self.child and (self.beaten is None or now - self.beaten >= HEARTBEAT):
            self.beaten = now
            beat = {"time": time.time(), "attempt": self.attempts, "suspended": suspended(self.child.pid)}
            try:
                write(self.path("heartbeat"), beat)
            except OSError as error:  # a full disk must not end the job
                say("cannot write a heartbeat: %s" % error)
            rotate(self.path("log"), self.plan.get("log_bytes") or 64 << 20, self.plan.get("log_keep") or 3)
        if os.path.exists(self.path("stop")):
            self.ask("again" if (read(self.path("stop")) or {}).get("again") else "stopped")
        duration = self.plan.get("duration")
        if duration is not None and now - self.began > duration:
            self.ask("duration")
        if self.kill_at is not None and now > self.kill_at:
            for who in self.left():
                send(who, signal.SIGKILL)

    def ask(self, reason: str) -> None:
        """TERM the process's group, once; `check` sends the KILL when `grace` is over."""
        if self.asked is None:
            self.asked = reason
            grace = (read(self.path("stop")) or {}).get("grace", self.plan.get("grace", 30))
            self.kill_at = time.monotonic() + grace
            if self.child:  # not reaped yet, so that its pid and group are still its own
                signal_group(self.child.pid, signal.SIGTERM)

    def left(self) -> list[dict[str, Any]]:
        """Return what descends from this agent or keeps the process's marker."""
        markers = {RUN_MARKER: self.plan["run_id"], PROCESS_MARKER: self.plan["process"]}
        return offspring(self.child.pid if self.child else None, **markers)

    def reap(self) -> int | None:
        """Collect the dead, orphans too; return the process's own wait status once it is among them."""
        status = None
        while True:
            try:
                pid, value = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return status
            if pid == 0:
                return status
            if self.child and pid == self.child.pid:
                status, self.child.returncode = value, 0


# $1 says whether the python that the setup commands put first on PATH is to be taken, $2 is their number. Each is
# evaluated by itself, so that an unbalanced quote in one cannot swallow the next, and without our arguments as its
# own. They read nothing, and whatever ends the shell before the last (`exit`, `set -u`) counts as a failure, with a
# code that is nobody else's. Then the command, which is never parsed.
SETUP = """
kuiper_failed() { trap - EXIT; echo "setup command failed: $kuiper_line" >&2; exit 1; }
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


def with_setup(commands: Sequence[str], argv: Sequence[str], choose: bool = False) -> list[str]:
    """Return a command line that runs the setup commands in one shell, and then becomes `argv`.

    Args:
        choose: whether the python that they put first on PATH, if they do, takes the place of argv's first word.
    """
    if not commands:
        return list(argv)
    return ["bash", "-c", SETUP, "kuiper", "1" if choose else "", str(len(commands)), *commands, *argv]


def kept(folder: str, plan: dict[str, Any]) -> dict[str, Any]:
    """Return what is kept for a process until it runs: its secrets, whose file is removed, and its bound socket.

    Returns:
        {secrets, listener}: the latter the socket's number, None where it does not listen.

    Raises:
        OSError: "cannot listen: ..."; none of its ports is free.
    """
    path = os.path.join(folder, "secrets.json")
    secrets = read(path) or {}
    if os.path.exists(path):
        os.unlink(path)
    order, number = plan.get("listen"), None
    if order:
        from .ports import listen  # workers do without it

        try:
            number = listen(order["address"], order["ports"]).detach()
        except OSError as error:
            raise OSError("cannot listen: %s" % error) from error
    return {"secrets": secrets, "listener": number}


def supervise(folder: str, handed: dict[str, Any] | None = None, kind: type[Supervisor] = Supervisor) -> None:
    """Take the folder in hand and run the supervisor; prints one line when the process runs or cannot.

    Args:
        handed: by the queue, if the process has waited there: {queue: its identity, secrets, listener}.
        kind: how the process is started.
    """
    try:
        lock = claim(folder, handed and handed["queue"])
        try:
            plan = plan_of(folder)
            own = handed or kept(folder, plan)
            supervisor = kind(folder, plan, own["secrets"], own["listener"])
            sign(lock)
            make_room(folder)
        except OSError as error:  # to who starts it: a full disk has no room in the log either
            said = str(error)
            print(
                said if said.startswith("cannot") else "cannot write in %s: %s" % (folder, error.strerror), flush=True
            )
            return
    except Taken as why:
        print(why, flush=True)
        return
    become_subreaper()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD, signal.SIGTERM])  # taken by next_signal
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)

    def ready() -> None:
        try:
            os.write(1, b"ready\n")
            os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        except OSError:  # who started us is gone; the job goes on
            pass

    supervisor.run(ready)


def supervise_command(words: list[str]) -> int:
    """Supervise FOLDER; with one more word, what the queue hands over comes as JSON through the standard input."""
    handed = None
    if words[1:]:
        try:
            handed = json.load(sys.stdin)
        except ValueError:  # the queue was killed meanwhile, and what it kept is lost
            return 1
    supervise(words[0], handed)
    return 0
