"""The script of a Slurm job, which starts the agents of a run on the job's nodes, and its tasks.

Before the time limit Slurm sends the script USR1. It then ends the run and requeues the job, which continues from the
newest checkpoint. A run without a new checkpoint fails instead, because it would never get further.

With `on_failure.retry` and checkpoints, a job is also requeued after preemption or a lost node. Its script may get no
chance to act then, so the next start prepares the folders. Agents record no end at SIGTERM: the script does, if the job
is not requeued. A site with `send_user_signal` also sends USR1 at preemption, and SIGTERM only after the grace time.
"""

from __future__ import annotations

import ipaddress
import os
import re
import select
import signal
import subprocess
import sys
import time
from contextlib import suppress

from . import timeouts
from .files import has, read, remove, say, write
from .folders import owner, read_order, write_end
from .look import progress_of, requested_checkpoint
from .processes import alive, boot_id
from .protocol import CANNOT_START, INTERRUPTIONS, PROGRAM, REQUEUES, STATE_FILES
from .task import OUTLIVED, BatchJob, end_unsupervised, interrupted, run

SWEEP_SECONDS = 60
POLL = 0.1
REQUEUE_SECONDS = 90
MAX_PAUSE = 60.0
"""Longest time between two calls of squeue by a task."""
ONE_GPU = "KUIPER_ONE_GPU"
"""Variable that a script sets in place of SLURM_GPUS_PER_TASK, so that Slurm binds no GPU to a task."""
SERVER_CPUS = "KUIPER_SERVER_CPUS"
"""Variable that a script sets to the number of cores with which servers and observers score."""
APART = 'exec 3<&0 4>&1 >&2; "$@" & (exec 4>&-; read _ <&3; kill -s KILL 0) &'
"""Starts a command that keeps the standard output open and writes to the errors; kills it at the end of the input."""
REQUEUE = "job requeue"
"""The cause of an interruption that Slurm does not explain, in the words of its log."""
RESUME = "resume"
"""The last word of the command of a process that continues (see kuiper.run)."""


def main(folders: list[str]) -> int:
    """Run the processes of FOLDER..., by rank; exit code 0 if the first one has succeeded."""
    os.environ["SLURM_EXPORT_ENV"] = "ALL"  # `sbatch --export` has filtered this environment; srun must not, too
    here = [sys.executable, "-I", PROGRAM]
    server, job = folders[0], os.environ["SLURM_JOB_ID"]
    run_id = os.path.basename(os.path.dirname(server))
    recovers, restarts = REQUEUES in os.environ, int(os.environ.get("SLURM_RESTART_COUNT") or 0)
    if recovers and restarts and not take_over(folders, job):
        return exit_code(server)
    if has(server, "agent.lock"):  # a controller that has crashed may forget a start
        say("Slurm has started job %s twice: it ends, and `resume` continues the run" % job)
        clean_up(here, job, run_id)
        return exit_code(server)
    begun_at = progress_of(server) or 0
    secrets = {folder: read(os.path.join(folder, "secrets.json")) for folder in folders}  # agents delete them
    logged = os.fstat(sys.stderr.fileno()).st_size
    signals: set[int] = set()
    for number in (signal.SIGTERM, *OUTLIVED):
        signal.signal(number, lambda number, _: signals.add(number))
    if restarts and not recovers:  # as at its first start: only `renew` makes a run ready for another one
        subprocess.call(["scontrol", "update", "JobId=" + job, "Requeue=0"])
    supervise(here, folders, job, restarts, logged, signals)
    # In the grace time of a preemption only the tasks get SIGTERM. They have then cleaned up themselves.
    if signal.SIGTERM not in signals and not (recovers and interrupted(server) and signal.SIGUSR1 not in signals):
        clean_up(here, job, run_id)
        if has(server, "exit.json") or not interrupted(server):
            return exit_code(server)
        if signal.SIGTERM not in signals and (requested_checkpoint(server) or 0) > begun_at:
            note_interruption(server, job, restarts, "preemption" if preempted(job) else "time limit")
            renew(folders, secrets)
            return requeue(job, signals)
        if not preempted(job) and signal.SIGTERM not in signals:
            end_all(folders, "duration", time_limit_text(server, begun_at))
            return exit_code(server)
    if (recovers and not continues(server, job, restarts)) or (not recovers and interrupted(server)):
        end_all(folders, "stopped")
    cause, end = cause_of_end(server, job, logged), read(server, "exit.json")
    if cause and end:
        write(os.path.join(server, "exit.json"), dict(end, cause="ended by Slurm: " + cause))
    elif recovers and not end:
        note_interruption(server, job, restarts, cause or REQUEUE)
    return 1


def supervise(here: list[str], folders: list[str], job: str, restarts: int, logged: int, signals: set[int]) -> None:
    """Start the tasks, and react to signals and lost processes until all tasks have ended or are lost."""
    server, recovers = folders[0], REQUEUES in os.environ
    settled, silence = not recovers, Silence(folders)
    for ended in start_tasks(here, folders):
        while not select.select([ended], [], [], POLL)[0] and not silence.has_only_lost_processes():
            if recovers and not signals and (silence.has_lost_process() or has_died(server)):
                requeue_after_loss(folders, job, restarts, signals)
            attend(folders, signals)
            if not settled and signal.SIGTERM in signals:  # now, because Slurm may kill the script before its tasks end
                settled = True
                cause = cause_of_end(server, job, logged)  # A requeue makes Slurm forget a preemption.
                if continues(server, job, restarts):
                    note_interruption(server, job, restarts, cause or REQUEUE)
                else:
                    for folder in folders:
                        remove(folder, "secrets.json")
        os.close(ended)
        if recovers and not signals and has_died(server):  # srun ends all tasks if it notices a lost node
            requeue_after_loss(folders, job, restarts, signals)
        if signal.SIGTERM not in signals and not any(has(server, name) for name in STATE_FILES):
            write_end(server, "not started", CANNOT_START, "srun failed: see slurm.log")  # or workers would wait for it


class Silence:
    """Finds a process whose node has failed. Slurm does not notice if the node returns within SlurmdTimeout.

    Time is counted in the server's heartbeats, which also cease while the job is suspended or the disk is full.
    """

    def __init__(self, folders: list[str]) -> None:
        self._folders = folders
        self._beats: dict[str, object] = {}
        self._missed = dict.fromkeys(folders, 0)
        self._last_beats: list[object] = []
        self._silent_polls = 0

    def has_lost_process(self) -> bool:
        """Return True if a process that was not asked to end has had no heartbeat for too long."""
        if read(self._folders[0], "heartbeat") == self._beats.get(self._folders[0]):
            return False
        for folder in self._folders:
            beat = read(folder, "heartbeat")
            is_silent = beat and beat == self._beats.get(folder) and not has(folder, "exit.json")
            self._beats[folder] = beat
            self._missed[folder] = self._missed[folder] + 1 if is_silent and not has(folder, "stop") else 0
        return max(self._missed.values()) * timeouts.HEARTBEAT >= timeouts.requeue_silence()

    def has_only_lost_processes(self) -> bool:
        """Return True if the server has ended, and all other processes have been silent for too many polls.

        srun would wait for them, and the job would keep its nodes until its time limit.
        """
        if not has(self._folders[0], "exit.json"):
            return False
        beats: list[object] = [read(folder, "heartbeat") for folder in self._folders]
        self._silent_polls = self._silent_polls + 1 if beats == self._last_beats else 0
        self._last_beats = beats
        return self._silent_polls * POLL >= timeouts.requeue_silence()


def requeue_after_loss(folders: list[str], job: str, restarts: int, signals: set[int]) -> None:
    """End the processes that are left and requeue the job, as Slurm does for a node that stays down."""
    say("a process of job %s is lost" % job)
    note_interruption(folders[0], job, restarts, "node failure")
    ask(folders, {"again": True})
    requeue(job, signals)


def time_limit_text(server: str, begun_at: int) -> str:
    """Return the error of a run that is not requeued at its time limit."""
    if (progress_of(server) or 0) > begun_at:
        return "Slurm's time limit is over; `kuiper resume` continues the job, and `recover: true` would requeue it"
    return "Slurm's time limit is over, and no checkpoint is new"


def end_all(folders: list[str], reason: str, error: str | None = None) -> None:
    """Write the end of the processes that have none."""
    for folder in folders:
        if not has(folder, "exit.json"):
            write_end(folder, reason, error=error, attempts=1)


def continues(server: str, job: str, restarts: int) -> bool:
    """Return whether a job that Slurm is ending will start again. Requeue it if preemption has cancelled it."""
    if has(server, "exit.json") or (has(server, "stop") and not interrupted(server)):
        return False
    shown = fields_of(job)
    if "PreemptTime" in shown and shown["Requeue"] == "1" and int(shown["Restarts"]) <= restarts:
        if not subprocess.call(["scontrol", "requeue", job]):
            return True
        shown = fields_of(job)  # A requeue signals the job's processes, so it may have killed scontrol itself.
    return "Restarts" not in shown or int(shown["Restarts"]) > restarts  # without an answer, the job's state will tell


def preempted(job: str) -> bool:
    """Return whether Slurm has selected a job for preemption."""
    return "PreemptTime" in fields_of(job)


def fields_of(job: str) -> dict[str, str]:
    """Return those of a job's Requeue, Restarts and PreemptTime that are set; none if Slurm does not answer."""
    return dict(re.findall(r"\b(Requeue|Restarts|PreemptTime)=(?!None\b)(\S+)", output("scontrol", "show", "job", job)))


def take_over(folders: list[str], job: str) -> bool:
    """Make a requeued run ready to continue, however its last start ended. Return False if it must not."""
    server, beats = folders[0], None
    ask(folders, {"again": True})  # processes outlive their job on a node that only Slurm has lost
    while beats != (beats := [read(folder, "heartbeat") for folder in folders]) and any(beats):
        time.sleep(2 * timeouts.HEARTBEAT)
    if has(server, "exit.json") or not interrupted(server):
        end_all(folders, "stopped")
        return False
    plan, now = read_order(server), [job, progress_of(server)]
    before = plan.get("requeued", [])
    in_vain = before[2] + 1 if before[:2] == now else 0
    if in_vain > plan.get("retry", 0):
        end_all(folders, "not started", "Slurm has requeued the job %d times without a new checkpoint" % in_vain)
        return False
    restarts = int(os.environ.get("SLURM_RESTART_COUNT") or 1)
    if "%s.%d" % (job, restarts - 1) not in (read(server, INTERRUPTIONS) or {}):  # Its script had no time to act.
        note_interruption(server, job, restarts - 1, "node failure")
    say("job %s was requeued, and continues from its checkpoints" % job)
    write(os.path.join(server, "agent.json"), dict(plan, requeued=[*now, in_vain]))
    renew(folders, dict.fromkeys(folders))
    return True


def cause_of_end(server: str, job: str, logged: int) -> str:
    """Return why Slurm ends the job, which its log may say after the first `logged` bytes; "" if that is unknown."""
    with open(os.path.join(os.path.dirname(server), "slurm.log"), "rb") as log:
        found = re.search(rb" DUE TO ([A-Z ]+[A-Z])", log.read()[logged:])
    return found[1].decode().lower() if found else "preemption" if preempted(job) else ""


def note_interruption(server: str, job: str, restarts: int, cause: str) -> None:
    """Record why a start of a job has ended, for `status`. The first specific cause stays."""
    known, start = read(server, INTERRUPTIONS) or {}, "%s.%d" % (job, restarts)
    if known.get(start, REQUEUE) == REQUEUE:
        with suppress(OSError):  # a full disk
            write(os.path.join(server, INTERRUPTIONS), {**known, start: cause})


def exit_code(server: str) -> int:
    """Return the exit code of a run: 0 if its server has finished."""
    end = read(os.path.join(server, "exit.json")) or {}
    return 0 if end.get("reason") == "finished" else int(end.get("code") or 1)


def start_tasks(here: list[str], folders: list[str]) -> list[int]:
    """Start a task for each process; return pipes that close when they end, the server's first.

    If the job has tasks for the workers only, the servers run as children of this script. There they can use the job's
    cores and GPUs on this node; before Slurm 22.05, two steps could not share a GPU.
    """
    servers = max(0, len(folders) - int(os.environ.get("SLURM_NTASKS", len(folders))))
    pipes = []
    for rank in map(str, range(servers)):
        ended, held = os.pipe()
        env = dict(os.environ, SLURM_PROCID=rank, SLURM_LOCALID=rank)
        subprocess.Popen([*here, "slurm-task", "0", *folders], env=env, stdin=subprocess.DEVNULL, pass_fds=[held])
        os.close(held)
        pipes.append(ended)
    cpus = "--cpus-per-task=" + os.environ.get("SLURM_CPUS_PER_TASK", "1")
    srun = ["srun", "--input=none", "--no-kill", "--kill-on-bad-exit=0", "--wait=0", cpus]
    return [*pipes, start_apart([*srun, *here, "slurm-task", str(servers), *folders])]


def start_apart(words: list[str]) -> int:
    """Start a command, not as a descendant of this process; return a pipe that closes at its end.

    `scancel` sends TERM to all descendants, and `srun` then KILLs its tasks before they can end in order.
    It is killed when this process ends, as Slurm may not find it.
    """
    ended, held = os.pipe()
    watched, _ = os.pipe()  # the other end stays open for as long as this process lives
    subprocess.call(["sh", "-c", APART, "sh", *words], stdin=watched, stdout=held, start_new_session=True)
    os.close(watched)
    os.close(held)
    return ended


def attend(folders: list[str], signals: set[int]) -> None:
    """Do what is due while tasks run: pass on the signals that have come, and end a server that has no agent."""
    server = folders[0]
    if signal.SIGTERM in signals:  # it does not reach an agent whose task was killed
        ask(folders, {"again": True} if REQUEUES in os.environ else {})
    elif signal.SIGUSR1 in signals:  # first the server, for others end without it, and not the other way round
        ask(folders[:1] if owner(server) else folders, {"again": True})
    if has_died(server):  # its task may have been killed with it
        end_unsupervised(server, signal.SIGTERM in signals)


def has_died(server: str) -> bool:
    """Return True if the server's agent ran on this node, and is gone without having been interrupted or ended."""
    agent = read(os.path.join(server, "agent.lock"))
    is_gone = agent and agent["boot_id"] == boot_id() and not alive(agent)
    return bool(is_gone) and not has(server, "exit.json") and not interrupted(server)


def ask(folders: list[str], request: dict[str, bool]) -> None:
    """Ask processes to end, unless that was done before: a run that its user stops must not continue."""
    for folder in folders:
        if not has(folder, "stop"):
            with suppress(OSError):  # a full disk; Slurm ends them
                write(os.path.join(folder, "stop"), request)


def renew(folders: list[str], secrets: dict[str, dict[str, str] | None], resume: bool = True) -> None:
    """Make the processes ready to continue from their checkpoints, or else to begin again."""
    for folder in folders:
        plan = read_order(folder)
        plan["argv"] = [word for word in plan["argv"] if word != RESUME] + ([RESUME] if resume else [])
        write(os.path.join(folder, "agent.json"), plan)
        if secrets[folder]:
            write(os.path.join(folder, "secrets.json"), secrets[folder], mode=0o600)
        for name in STATE_FILES:
            remove(folder, name)


def requeue(job: str, signals: set[int]) -> int:
    """Queue this job again, which ends it; it can start after two minutes. Return 1 if Slurm has not done so."""
    say("Slurm will end it soon: job %s is queued again and continues from its checkpoints" % job)
    deadline = time.monotonic() + REQUEUE_SECONDS
    while signal.SIGTERM not in signals and time.monotonic() < deadline:  # the controller may be away
        subprocess.call(["scontrol", "update", "JobId=" + job, "Requeue=1"])
        if signal.SIGTERM not in signals and not subprocess.call(["scontrol", "requeue", job]):
            return 0
        time.sleep(1)
    return 1


def clean_up(here: list[str], job: str, run_id: str) -> None:
    """End, on every node, what processes have left: those whose agents were killed."""
    count, _, names = output("squeue", "--noheader", "--jobs=" + job, "--format=%D|%N").partition("|")
    words = ["srun", "--overlap", "--input=none", "--nodes=" + count, "--ntasks=" + count, "--nodelist=" + names]
    try:
        subprocess.call([*words, *here, "sweep", run_id], timeout=SWEEP_SECONDS)
    except subprocess.TimeoutExpired:
        say("a node does not answer: what runs there ends when its slurmd is back")


def task_command(words: list[str]) -> int:
    """Run one process of FIRST_RANK FOLDER...; the tasks of a step have consecutive ranks from FIRST_RANK."""
    rank, folders = int(words[0]) + int(os.environ["SLURM_PROCID"]), words[1:]
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",")
    if "1" in (os.environ.get("SLURM_GPUS_PER_TASK"), os.environ.get(ONE_GPU)) and len(visible) > 1:
        # The script, and tasks under Slurm 20.11 or with ONE_GPU, see all of the job's GPUs on their node.
        os.environ["CUDA_VISIBLE_DEVICES"] = visible[int(os.environ["SLURM_LOCALID"]) % len(visible)]
    if SERVER_CPUS in os.environ and not os.path.basename(folders[rank]).startswith("worker"):
        os.environ.setdefault("KUIPER_SCORE_THREADS", os.environ[SERVER_CPUS])
    return run(folders, rank, SlurmJob())


class SlurmJob(BatchJob):
    """The Slurm job that this task belongs to."""

    is_watched = True

    def __init__(self) -> None:
        self._number = os.environ["SLURM_JOB_ID"]
        self.start = "%s.%s" % (self._number, os.environ.get("SLURM_RESTART_COUNT", "0"))
        self._pause, self._asked = 1.0, time.monotonic()

    def address(self) -> str:
        """Return the address that srun has connected from, or else the one that Slurm has for this node.

        The first is a loopback address if NodeAddr is the host name and /etc/hosts maps it to 127.0.1.1 (Debian).
        """
        launched_from = os.environ.get("SLURM_LAUNCH_NODE_IPADDR", "")
        with suppress(ValueError):
            if not ipaddress.ip_address(launched_from).is_loopback:
                return launched_from
        found = re.search(r"\bNodeAddr=(\S+)", output("scontrol", "show", "node", os.environ["SLURMD_NODENAME"]))
        return found[1] if found else super().address()

    def check(self) -> None:
        """Cancel the job if its first node is lost: the script ran there, and nothing else would end the job."""
        if REQUEUES not in os.environ and time.monotonic() - self._asked > self._pause:  # else Slurm requeues it
            left = hosts(output("squeue", "--noheader", "--jobs=" + self._number, "--format=%N"))
            if left and hosts(os.environ["SLURM_JOB_NODELIST"])[0] not in left:
                self.cancel()
            self._pause, self._asked = min(2 * self._pause, MAX_PAUSE), time.monotonic()

    def cancel(self) -> None:
        subprocess.call(["scancel", self._number])


def hosts(names: str) -> list[str]:
    """Expand a list of nodes such as n[0-3]."""
    return output("scontrol", "show", "hostnames", names).split() if names else []


def output(*words: str) -> str:
    """Return the output of a command; "" if it fails."""
    return subprocess.run(words, stdout=subprocess.PIPE, universal_newlines=True).stdout.strip()
