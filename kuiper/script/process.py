"""One process of a script job: it makes the work folder, runs the command, and records what that writes."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.agent import files, timeouts
from kuiper.agent.grace import grace_of
from kuiper.agent.protocol import FOLLOWS, PULSE, SCRIPT_STATE
from kuiper.errors import JobFailed, KuiperError
from kuiper.record.atomic import write_json
from kuiper.results.caveats import PROCESSES_LEFT
from kuiper.script import command, provenance
from kuiper.script.checkout import add_repository
from kuiper.script.failure import ScriptFailed, last_lines, script_failure
from kuiper.script.record import KeptLines, ScoreRecord
from kuiper.script.running import RunningScript
from kuiper.script.shared_data import SharedData
from kuiper.script.sources import FILES, OUTPUT, LineSplitter, WrittenFiles, matching_files
from kuiper.work.folder import WorkFolder

if TYPE_CHECKING:
    from kuiper.record.trackers import Trackers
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


class _Scoring:
    """Reads the scores of rank 0's script, keeps its lines, and feeds the trackers."""

    def __init__(self, folder: Path, config: Mapping[str, Any], start: Path) -> None:
        self.record, self._kept = ScoreRecord(folder, config), KeptLines(folder)
        self._output, self._files = LineSplitter(), WrittenFiles(start, config["conf"]["script"]["files"])
        self._data = SharedData(config["job"]["work"]["data"])
        self._trackers = _start_trackers(folder, {**config, "score": self.record.curve.score.as_dict()})
        _beat()

    def add_output(self, data: bytes, seconds: float) -> None:
        self._read(self._output.add(data), seconds, OUTPUT)

    def update(self, script: RunningScript) -> None:
        for text in self._files.new():
            self._read(text, script.seconds, FILES)
        if not self.record.curve.matched:
            self.record.state["last_line"] = "".join(last_lines(script.tail, 1))
        self.record.update()
        self._data.update()

    def finish(self, script: RunningScript, is_whole: bool) -> None:
        """Read the rest. A last line without an end counts only if the script was not cut off while it wrote."""
        self._read(self._output.finish() if is_whole else "", script.seconds, OUTPUT)
        for text in self._files.new(is_last=is_whole):
            self._read(text, script.seconds, FILES)
        self.record.state |= {"last_line": "".join(last_lines(script.tail, 1)), "has_lines": self._kept.is_complete}

    def close(self, has_succeeded: bool, caveats: Mapping[str, str]) -> None:
        self._kept.close()
        self.record.close(has_succeeded, {**caveats, **self._data.caveats()})
        if self._trackers:
            self._trackers.close(failed=not has_succeeded)

    def _read(self, text: str, seconds: float, source: str) -> None:
        if text:
            _beat()
            self._kept.add(text, seconds, source)
            self.record.curve.read(text, seconds, source)


def _start_trackers(folder: Path, config: Mapping[str, Any]) -> Trackers | None:
    if not config["conf"]["tracker"]:
        return None
    from kuiper.record.log import bunyan_logger  # Jobs without a tracker start faster without these.
    from kuiper.record.trackers import Trackers
    from kuiper.results.wandb_run import trackers_of_job

    trackers = Trackers(trackers_of_job(config), folder, config, bunyan_logger(folder.name, sys.stderr))
    trackers.start()
    return trackers


class ScriptProcess:
    """Runs one attempt of one process.

    Args:
        python: the job's interpreter. An active environment takes its place, unless the spec has chosen it.
    """

    def __init__(self, run_dir: Path, rank: int, python: str) -> None:
        order = files.read(str(run_dir), f"worker_{rank}" if rank else "ps", "agent.json")
        self._config, self._rank = order["config"], rank
        self._python = (order["choose_python"] and command.active_python()) or python
        self.folder = run_dir / self._config["processes"][rank]["name"]
        self._work = WorkFolder(run_dir, Path(order["cwd"]), self._config["job"]["work"])
        self.group: Group | None = None
        if len(self._config["processes"]) > 1:
            from kuiper.script import group  # Sockets are slow to import, and most jobs have one process.

            self.group = group.Group(self._config, run_dir, rank)
        self._script: RunningScript | None = None
        self._scoring: _Scoring | None = None
        self._is_stopped = False
        self._caveats: dict[str, str] = {}

    def stop(self) -> None:
        """Handle SIGTERM. The script gets most of the grace period, and the rest is for the record."""
        self._is_stopped = True
        if self._script is None:
            raise _Stopped
        self._script.end(max(0.8 * grace_of(str(self.folder))[0] - 1, 0.0))

    def run(self) -> None:
        """Run the script to its end.

        Raises:
            KuiperError: it has failed, or another process has.
        """
        has_succeeded, words, began = False, list[str](), time.time()
        try:
            words = self._start()
            self._supervise()
            has_succeeded = True
        except BaseException as error:
            if self.group:
                self.group.announce_end(False, getattr(error, "is_final", False))
            raise
        finally:
            signal.signal(signal.SIGTERM, lambda *_: None)
            if self._script:
                self._script.end(0.0)
            if self._scoring:
                self._scoring.close(has_succeeded, self._caveats)
            if self.group:
                self.group.leave()
            provenance.record(self.folder, self._config, self._rank, self._work, words, self._python, began)

    def _start(self) -> list[str]:
        """Make the work folder and start the script, together with the other processes. Return its words."""
        files.remove(str(self.folder), SCRIPT_STATE)  # of an earlier attempt
        meeting = self.group.meet() if self.group else None
        self._work.create(meeting.attempt if meeting else os.urandom(8).hex())
        if self._work.is_owner:
            # The job would otherwise read an earlier run's scores.
            self._work.leave_out(matching_files(self._work.start, self._config["conf"]["script"]["files"]))
            add_repository(self._work)
        if self.group:
            self.group.wait_until_ready()
        env = command.environment(self._config, self._rank, self._python, self._work, meeting)
        words, env = command.resolved(self._config, env, self._python)
        self._python = command.project_python(words[0], self._work.original) or self._python
        if self._rank == 0:
            self._scoring = _Scoring(self.folder, self._config, self._work.start)
        self._script = RunningScript(words, command.with_project_copy(env, self._work), self._work.start)
        return words

    def _supervise(self) -> None:
        """Follow the script until the job is over for this process, and raise the reason if it has not succeeded."""
        assert self._script
        script = self._script
        interruption = self._follow(script)
        was_ended = script.is_ending
        self._drain(script)
        if self._scoring:
            self._scoring.finish(script, is_whole=not was_ended)
        if self._is_stopped and was_ended:
            raise _Stopped
        if interruption:
            raise interruption
        has_reached_target = self._scoring and self._scoring.record.curve.early_end
        if script.code and not (was_ended or has_reached_target):
            step = self._scoring.record.curve.current if self._scoring else 0
            raise script_failure(script, step, self.folder, self._config, self._work.layout["left_out"])
        if self.group:
            self.group.has_finished()  # A failure that came first counts, however short the time between them.
            self.group.announce_end(True, False)
            while self._rank and not self.group.has_finished():  # If another script fails, all begin again.
                if self._is_stopped:
                    raise _Stopped
                time.sleep(TICK / 5)

    def _follow(self, script: RunningScript) -> KuiperError | None:
        """Read the script's output until it has ended. Return the failure of another process, if that has ended it."""
        interruption, due, overdue = None, 0.0, float("inf")
        while script.code is None:
            self._read(script, TICK)
            if self._scoring and self._scoring.record.curve.is_over:
                script.end(END_SECONDS)
            if time.monotonic() < due:
                continue
            due = time.monotonic() + TICK
            if self._scoring:
                self._scoring.update(script)
            try:
                if self.group and not interruption and self.group.has_finished():
                    overdue = min(overdue, time.monotonic() + timeouts.SCRIPT_FOLLOWS)
            except KuiperError as error:
                interruption = error
            if interruption or time.monotonic() > overdue:
                script.end(END_SECONDS)
        return interruption

    def _drain(self, script: RunningScript) -> None:
        """Read what is left of the output, and end the processes that outlive the command."""
        deadline = time.monotonic() + LEFTOVER_SECONDS
        while script.has_writers and time.monotonic() < deadline:
            self._read(script, TICK)
        if script.has_writers and script.has_processes and not script.is_ending and script.code == 0:
            self._caveats[PROCESSES_LEFT] = (
                "the command ended before processes that it had started, which were then stopped; "
                "a shell script waits for them with `wait`"
            )

    def _read(self, script: RunningScript, seconds: float) -> None:
        if (data := script.read(seconds)) and self._scoring:
            self._scoring.add_output(data, script.seconds)


def _beat() -> None:
    """Show the agent that the script makes progress, if `on_failure.hang` is set."""
    if path := os.environ.get(PULSE):
        with suppress(OSError):
            Path(path).touch()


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
            write_json(process.folder / SCRIPT_STATE, {**state, "output": error.output})
    if getattr(error, "is_final", True):
        return JobFailed.exit_code
    return error.code if isinstance(error, ScriptFailed) else FOLLOWS if process.folder.name != "ps" else 1
