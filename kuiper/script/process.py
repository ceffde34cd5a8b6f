"""One process of a script job: it makes the work folder, runs the command, and records what that writes."""

import os
import shutil
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.agent import files, timeouts
from kuiper.agent.grace import grace_of
from kuiper.agent.protocol import FOLLOWS, GPU, SCRIPT_STATE
from kuiper.errors import JobFailed, KuiperError
from kuiper.record.atomic import write_json
from kuiper.results import caveats
from kuiper.results.conditions import SPLIT_FILE
from kuiper.script import command, provenance
from kuiper.script.arrivals import Arrivals
from kuiper.script.checkout import add_repository
from kuiper.script.data_record import DataRecord
from kuiper.script.events import Events
from kuiper.script.failure import ScriptFailed, crash_failure, script_failure
from kuiper.script.file_versions import FileVersions
from kuiper.script.leftovers import LIST, Leftovers, list_leftovers, refuse_after_leftover
from kuiper.script.ports import claim_ports
from kuiper.script.record import LINES
from kuiper.script.running import RunningScript
from kuiper.script.scoring import EarlierAttempts, Scoring
from kuiper.script.sources import matching_files
from kuiper.work.folder import WorkFolder
from kuiper.work.startup.sitecustomize import EVENTS, LEFTOVERS, SIGNALS, VERSIONS

if TYPE_CHECKING:
    from kuiper.script.group import Group

TICK = 0.25
"""Seconds between two looks at the files of `script.files`, and between two updates of the record."""
LEFTOVER_SECONDS = 2.0
"""The time for which a command's other processes may outlive it."""
END_SECONDS = 5.0
"""The time between asking a script to end and killing it, if kuiper itself has decided to end it."""
STOPPED = 128 + signal.SIGTERM


class _Stopped(Exception):
    """The agent has asked this process to end."""


class ScriptProcess:
    """Runs one attempt of one process.

    Args:
        python: the job's interpreter. An active environment takes its place, unless the spec has chosen it.
    """

    def __init__(self, run_dir: Path, rank: int, python: str) -> None:
        order = files.read(str(run_dir), f"worker_{rank}" if rank else "ps", "agent.json")
        self._config, self._rank, self._series = order["config"], rank, order.get("series")
        self._python = (order["choose_python"] and command.active_python()) or python
        self.folder = run_dir / self._config["processes"][rank]["name"]
        self._snapshot, self._signals = Path(order["cwd"]), self.folder / f".signals-{os.urandom(4).hex()}"
        self.group: Group | None = None
        if len(self._config["processes"]) > 1:
            from kuiper.script import group  # Sockets are slow to import, and most jobs have one process.

            self.group = group.Group(self._config, run_dir, rank)
        self._script: RunningScript | None = None
        self._unclaimed = [] if rank else self._config["job"].get("fixed_ports", [])
        self._is_stopped = self._is_closing = self._begins_again = False

    def stop(self) -> None:
        """Handle SIGTERM. The script gets most of the grace period, and the rest is for the record."""
        self._is_stopped = True
        if self._script:
            self._script.end(max(0.8 * grace_of(str(self.folder))[0] - 1, 0.0))
        elif not self._is_closing:
            raise _Stopped

    def run(self) -> None:
        """Run the script to its end: with the files of an earlier attempt if it continues from them, or else without.

        Raises:
            KuiperError: it has failed, or another process has.
        """
        try:
            return self._try(may_continue=True)
        except KuiperError:
            if not self._begins_again:
                raise
        print("\nkuiper: the script has not continued, and begins again in a fresh folder", file=sys.stderr)
        self._script, self._is_closing = None, False
        if self._is_stopped:
            raise _Stopped
        self._try(may_continue=False)

    def _try(self, may_continue: bool) -> None:
        self._work = WorkFolder(self.folder.parent, self._snapshot, self._config["job"]["work"])
        self._events = Events(self._work)
        self._scoring: Scoring | None = None
        self._data: DataRecord | None = None
        self._caveats: dict[str, str] = {}
        self._older: Path | None = None
        self._must_continue = self._begins_again = False
        has_succeeded, words, began = False, list[str](), time.time()
        try:
            words = self._start(may_continue)
            self._supervise()
            has_succeeded = True
        except BaseException as error:
            if self.group:
                self.group.announce_end(False, getattr(error, "is_final", isinstance(error, JobFailed)))
            raise
        finally:
            self._is_closing = True
            files.remove(str(self._signals))
            if self._script:
                self._script.end(0.0)
            if self._scoring:
                self._scoring.close(has_succeeded, self._caveats)
                self._begins_again = self._scoring.is_rejected
            if self.group:
                self._begins_again = self.group.leave(self._begins_again)
            if self._data:
                self._data.close()
            provenance.record(
                self.folder, self._config, self._rank, self._work, self._events, words, self._python, began
            )

    def _start(self, may_continue: bool) -> list[str]:
        """Make the work folder and start the script, together with the other processes. Return its words."""
        refuse_after_leftover(self._series)
        earlier = EarlierAttempts.of(self.folder, self._config["conf"])
        if meeting := self.group.meet(earlier) if self.group else None:
            earlier = EarlierAttempts(*meeting.earlier)
        if earlier.number:  # The rest of that file describes how the last attempt has ended.
            write_json(self.folder / SCRIPT_STATE, {"reached": earlier.reached})
        continues = may_continue and earlier.first_round is not None
        self._data = DataRecord(self.folder, self._config, self._rank, continues)
        self._work.create(meeting.attempt if meeting else os.urandom(8).hex(), earlier.number, continues)
        self._older = self._work.kept(earlier.number)
        added = self._config["job"].get("resume_words", []) if continues else []
        self._must_continue = continues and bool(added or self.group or self._older.exists())
        if self._work.is_owner:
            # The job would otherwise read an earlier run's scores.
            self._work.leave_out(matching_files(self._work.start, self._config["conf"]["script"]["files"]))
            add_repository(self._work)
            list_leftovers(self._work)
            self._events.path.write_bytes(b"")
        claim_ports(self._unclaimed, self.folder)
        self._unclaimed = []
        if self.group:
            self.group.wait_until_ready()
        env = command.environment(self._config, self._rank, self._python, self._work, meeting)
        env[command.SPLIT_PATH] = str(self.folder.with_name(SPLIT_FILE))
        words, env = command.resolved(self._config, env, self._python, added)
        self._python = command.project_python(words[0], self._work.original) or self._python
        if self._rank == 0:
            self._scoring = Scoring(
                self.folder, self._config, self._work.start, self._events, earlier, self._must_continue
            )
        self._versions = FileVersions(self._work, self._config["job"])
        self._leftovers = Leftovers(self._work, self._events, self._series)
        env |= {SIGNALS: str(self._signals), VERSIONS: self._versions.setting}
        env |= {EVENTS: str(self._events.path), LEFTOVERS: str(self._work.top / LIST)}
        self._arrivals = Arrivals(self.folder, self._config["conf"]["script"])
        env |= {} if self._rank else self._arrivals.variables
        if GPU in os.environ:
            from kuiper.agent.cards import announce_context  # Sockets are slow to import.

            announce_context()  # Nothing tells when the script begins to use its card.
        self._script = RunningScript(words, command.with_project_copy(env, self._work), self._work.start)
        return words

    def _supervise(self) -> None:
        """Follow the script until the job is over for this process, and raise the reason if it has not succeeded."""
        assert self._script
        script = self._script
        interruption = self._follow(script)
        was_ended = script.is_ending
        self._drain(script)
        handled = self._signals.read_bytes() if self._signals.exists() else b""
        code = -signal.SIGTERM if signal.SIGTERM in handled else script.code or 0  # Its handler may exit with 0.
        mixed = self._leftovers.failure() or self._versions.failure()
        if self._scoring:
            self._scoring.finish(script, was_cut_off=was_ended or code < 0, has_failed=bool(code or mixed))
        self._drop_older_folder()
        if mixed and self._scoring and self._scoring.record:  # No later attempt may continue from this.
            (self.folder / LINES).unlink(missing_ok=True)
            self._scoring.record.can_continue = False
        if self._is_stopped and was_ended:
            raise _Stopped
        if error := mixed or interruption:
            raise error
        if self._scoring and self._scoring.is_rejected:
            raise ScriptFailed("the script has not continued from a checkpoint", "resume the job")
        if self.group:
            self.group.read_messages()  # Its script may have failed because that of rank 0 has ended.
        has_reached_target = (self._scoring and self._scoring.curve.early_end) or (
            self.group and self.group.is_cut_short
        )
        if code and not (was_ended or has_reached_target):
            raise self._failure(script, code)
        if lost_flag := self._arrivals.failure():
            raise lost_flag
        if self._rank and was_ended and not has_reached_target:
            text = f"{self.folder.name} was cut off {timeouts.script_follows():g} s after rank 0 had ended"
            write_json(self.folder / caveats.FILE, {"caveats": {caveats.PROCESSES_LEFT: text}})
        if self.group:
            self._await_others(self.group)
            self._drop_older_folder()
        if self._scoring and self._scoring.curve.crash:
            raise crash_failure(self._failure(script, 1), self._scoring.curve, is_alone=not self.group)

    def _failure(self, script: RunningScript, code: int) -> ScriptFailed:
        step = self._scoring.curve.current if self._scoring else 0
        error = script_failure(code, script.tail, step, self.folder, self._config, self._work.layout["left_out"])
        if self._must_continue and self._older and self._older.exists():
            error.message += " (before its first new round; `retry` starts afresh)"
        return error

    def _drop_older_folder(self) -> None:
        """Remove the folder of the earlier attempt once this one counts as its continuation."""
        if self._older and (self._scoring.has_continued if self._scoring else self.group and self.group.has_continued):
            shutil.rmtree(self._older, ignore_errors=True)
            self._older = None
            if self.group and self._rank == 0:
                self.group.announce_continuation()

    def _await_others(self, group: Group) -> None:
        """Wait until all scripts have succeeded. Rank 0 hears that from the others, and then tells them."""
        if self._rank:
            group.announce_end(True, False)
        else:
            group.announce_finish(is_cut_short=False)
        while not group.have_succeeded():
            if self._is_stopped:
                raise _Stopped
            time.sleep(TICK / 5)
        if self._rank == 0:
            group.announce_end(True, False)

    def _follow(self, script: RunningScript) -> KuiperError | None:
        """Read the script's output until it has ended. Return the failure of another process, if that has ended it."""
        interruption: KuiperError | None = None
        due = 0.0
        while script.code is None:
            self._read(script, TICK)
            if self._scoring and (self._scoring.curve.is_over or self._scoring.is_rejected):
                if self.group and self._scoring.curve.is_over and not script.is_ending:
                    self.group.announce_finish(is_cut_short=True)
                script.end(END_SECONDS)
            self._drop_older_folder()
            if time.monotonic() < due:
                continue
            due = time.monotonic() + TICK
            self._versions.update()
            if self._scoring:
                self._scoring.update(script)
                interruption = interruption or self._arrivals.early_failure(bool(self._scoring.curve.matched))
            try:
                if self.group and not interruption:
                    self.group.have_succeeded()
            except KuiperError as error:
                interruption = error
            if interruption or self._leftovers.failure() or (self.group and time.monotonic() > self.group.cut_off_at):
                script.end(END_SECONDS)
        return interruption

    def _drain(self, script: RunningScript) -> None:
        """Read what is left of the output, and end the processes that outlive the command."""
        deadline = time.monotonic() + LEFTOVER_SECONDS
        while script.has_writers and time.monotonic() < deadline:
            self._read(script, TICK)
        if script.has_writers and script.has_processes and not script.is_ending and script.code == 0:
            self._caveats[caveats.PROCESSES_LEFT] = (
                "the command ended before processes that it had started, which were then stopped; "
                "a shell script waits for them with `wait`"
            )

    def _read(self, script: RunningScript, seconds: float) -> None:
        if (data := script.read(seconds)) and self._scoring:
            self._scoring.add_output(data, script)


def main(arguments: list[str], python: str) -> int:
    """Run `<run_dir> <rank> [ended]`, and return the exit code. With `ended`, only tell rank 0 of a failure."""
    process = ScriptProcess(Path(arguments[0]), int(arguments[1]), python)
    if arguments[-1] == "ended":
        if process.group:
            process.group.report_absence()
        return 0
    signal.signal(signal.SIGTERM, lambda *_: process.stop())
    try:
        process.run()
    except _Stopped:
        return STOPPED
    except OSError as error:
        return _report(JobFailed(f"cannot run the script: {error}", "check the space in the run directory"), process)
    except KuiperError as error:
        return _report(error, process)
    return 0


def _report(error: KuiperError, process: ScriptProcess) -> int:
    """Write error.json and the last line of the log, and return the exit code that tells the agent what to do."""
    from kuiper.record.log import bunyan_logger

    report: dict[str, Any] = {"type": type(error).__name__, "message": error.message, "remedy": error.remedy}
    report |= {"node": process.folder.name, "cause": error.cause, "peers": error.peers}
    print(file=sys.stderr)  # The script's last line may lack its end.
    bunyan_logger(process.folder.name, sys.stderr).critical("%s: %s", report["type"], error.message)
    with suppress(KuiperError):
        write_json(process.folder / "error.json", report)
        if isinstance(error, ScriptFailed):
            state = files.read(str(process.folder), SCRIPT_STATE) or {}
            write_json(process.folder / SCRIPT_STATE, {**state, "output": error.output, "has_crashed": error.is_crash})
    if getattr(error, "is_final", True):
        return JobFailed.exit_code
    return error.code if isinstance(error, ScriptFailed) else FOLLOWS if process.folder.name != "ps" else 1
