"""Run one simulation in the calling process, where debuggers and profilers can reach the user's code.

The run is staged as `submit` stages it. This process then takes the place of both the agent and its child.
"""

import asyncio
import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, redirect_stderr
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

from kuiper._base.termination import TerminationRequest
from kuiper._base.user_code import is_debugger_quit
from kuiper.agent import files, folders, processes
from kuiper.agent.grace import grace_of, is_still_saving
from kuiper.api.in_process import interpreter
from kuiper.api.in_process.post_mortem import causes
from kuiper.cluster.prepare.code import SPEC
from kuiper.cluster.prepare.own_modules import imported_packages
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.start import rollback_on_failure
from kuiper.cluster.submit import submit
from kuiper.display.follow import Lines
from kuiper.display.log_warnings import LogWarnings
from kuiper.errors import UsageError, ungrouped
from kuiper.identity.used_files import recording_used_files
from kuiper.record.log import bunyan_handler, messages_to
from kuiper.record.trackers.points import GrowingEvents
from kuiper.run import read_config, report_error

if TYPE_CHECKING:
    from kuiper.runtime.process import Process
    from kuiper.spec.job import Spec

AT_IMPORT = ("ATEN_CPU_CAPABILITY", "GOMP_SPINCOUNT", "OMP_WAIT_POLICY")
"""The agent's variables that torch reads once. The first one makes results bitwise identical to those of `submit`."""


class _Stopped(SystemExit):
    """Raised on SIGTERM. asyncio and the prompt of pdb both let SystemExit through."""


def stage(spec: Spec, progress: Progress = silent) -> Job:
    """Check a simulation and create its run directory. Call `run` next.

    Raises:
        UsageError: the spec has a study or a list of seeds.
        SpecError, ConflictError: as for `submit`.
    """
    if spec.study:
        raise UsageError(
            f"{spec.job_name} is a study or has a list of seeds, and only a single job can run in this process",
            "choose one job, for example with `-o seed=1` or `-o study=null`; `kuiper submit` runs them all",
        )
    if spec.is_script:
        raise UsageError(f"{spec.job_name} runs a script, which cannot run in this process", "leave out `in_process`")
    ignored = {"setup_commands": spec.setup_commands, "limits.duration": spec.limits.duration}
    for key in filter(ignored.get, ignored):
        progress(f"warning: {key} has no effect on a job that runs in this process")
    [job] = submit(spec, True, progress, start=False)
    with rollback_on_failure([job], progress):
        files.write(str(_folder(job) / "proc.json"), {**processes.myself(), "attempt": 1, "started": time.time()})
    return job


def run(job: Job, spec_folder: Path, quiet: bool = False, is_command: bool = False) -> None:
    """Run a staged job on the files in `spec_folder`, and record how it ends.

    Returns when the job has succeeded, or was stopped by `kuiper stop` or by quitting the debugger. Any other exception
    is recorded and raised again, without the exception groups of asyncio around it.
    `is_command` is True if this process ends with the job.
    """
    folder, started = _folder(job), time.time()
    secrets = files.read(str(folder), "secrets.json") or {}
    reason, code, failure = "finished", 0, None
    with open(folder / "log", "a") as log:
        try:
            _train(job, spec_folder, log, quiet, is_command)
        except BaseException as error:
            failure = ungrouped(error)
            if any(isinstance(cause, _Stopped) or is_debugger_quit(cause) for cause in causes(error)):
                reason, code, failure = "stopped", -signal.SIGTERM, None
            elif isinstance(failure, KeyboardInterrupt):
                reason, code = "stopped", -signal.SIGINT
            else:
                reason, code = "failed", 1
                with redirect_stderr(log):
                    code = report_error(failure, folder, folder.name)
        finally:
            message = files.without_secrets(files.first_error(str(folder)), secrets)
            folders.write_end(str(folder), reason, code, message, 1, started, tries=1)
            for name in ("proc.json", "agent.lock"):  # this process lives on, and the run must not count as alive
                (folder / name).unlink(missing_ok=True)
    if failure is not None:
        raise failure


def _folder(job: Job) -> Path:
    return job.paths.process(job.processes[0].name).folder


def _train(job: Job, spec_folder: Path, log: TextIO, quiet: bool, is_command: bool) -> None:
    folder, config = _folder(job), read_config(job.run_dir)
    config["job"]["spec_folder"] = str(spec_folder)
    plan = folders.read_order(str(folder))
    names = *AT_IMPORT, "WANDB_MODE"
    variables = {name: plan["env"][name] for name in names if name in plan["env"] and name not in os.environ}
    handlers = [bunyan_handler(folder.name, log), *([] if quiet else [_Console(job)])]
    process = None

    def terminate(leave: Callable[[], None]) -> None:
        process.terminate(leave) if process else leave()

    with ExitStack() as stack:
        stack.enter_context(_stoppable(folder, terminate))
        files.write(str(folder / "agent.lock"), processes.myself())  # from here on, `stop` sends SIGTERM
        stack.enter_context(interpreter.borrowed(variables | folders.take_resources(str(folder), plan)["secrets"]))
        if config["processes"][0]["device"] == "cpu":
            stack.enter_context(interpreter.gpus_hidden(from_libraries=is_command))
        while True:
            with _own_code(job, config, spec_folder):
                process = simulation(config, job.run_dir)
                try:
                    return run_here(process, handlers)
                except Exception:
                    if not process.second_start.is_due:
                        raise
            handlers[1:] = [] if quiet else [_Console(job)]


@contextmanager
def _own_code(job: Job, config: Mapping[str, Any], spec_folder: Path) -> Iterator[None]:
    """Have a block import the user's modules anew, and record the files that it uses."""
    with ExitStack() as stack:
        if config["job"]["allow"]:
            code = files.read(str(job.paths.code))
            own = _originals(code, spec_folder)
            imports = imported_packages(path for path in own.values() if path.suffix == ".py")
            loaded = {name.partition(".")[0] for name in (*config["job"]["allow"], *imports)}
            stack.enter_context(interpreter.fresh_modules(spec_folder, {*module_names(code), *loaded}))
            stack.enter_context(recording_used_files(_folder(job), config["job"], own, loaded))
        yield


def run_here(process: Process, handlers: Sequence[logging.Handler]) -> None:
    """Run a simulation in this thread, with its log going to `handlers`."""
    with messages_to(handlers):
        process.recorder.log.handlers = list(handlers)
        with process.recorder:
            process.run()


def simulation(config: Mapping[str, Any], run_dir: Path) -> Process:
    """Build the only process of a job, such that Ctrl-C and a debugger can end it."""
    from kuiper.runtime.process import Process  # imports torch

    class Interruptible(Process):
        uses_loader_workers = False  # so that breakpoints in a Dataset work

        async def simulate(self, *parts: Any, **named: Any) -> None:
            try:
                await super().simulate(*parts, **named)
            except KeyboardInterrupt, SystemExit:
                # The exception of a role has already left the loop. A second one would break the loop's shutdown.
                if (task := asyncio.current_task()) and task.cancelling():
                    raise asyncio.CancelledError from None
                raise

    return Interruptible(config, run_dir, 0)


def _originals(record: Mapping[str, Any], spec_folder: Path) -> dict[str, Path]:
    """Return the user's files from which a snapshot was made, by their names in it."""
    beside = {name: spec_folder / name.partition("/")[2] for name in record["files"] if name.startswith(f"{SPEC}/")}
    return {name: Path(path) for name, path in record["paths"].items()} | beside


def module_names(record: Mapping[str, Any] | None) -> set[str]:
    """Return the top-level modules in the record of a snapshot of the code."""
    paths = (name.removeprefix(f"{SPEC}/") for name in (record["files"] if record else ()) if name.endswith(".py"))
    return {path.partition("/")[0].removesuffix(".py") for path in paths}


@contextmanager
def _stoppable(folder: Path, terminate: Callable[[Callable[[], None]], None]) -> Iterator[None]:
    """Turn SIGTERM into `_Stopped`, after a checkpoint if one comes within the grace. Let Ctrl-C interrupt at once."""
    if threading.current_thread() is not threading.main_thread():  # no other thread can handle signals
        yield
        return
    timers: list[threading.Timer] = []
    request, is_late = TerminationRequest(), threading.Event()

    def leave() -> None:
        raise _Stopped

    def enforce() -> None:
        while is_still_saving(str(folder)) and not timers[0].finished.wait(1):
            pass
        if not timers[0].finished.is_set():
            is_late.set()
            request.send()

    def on_term(*_: object) -> None:
        if is_late.is_set():
            request.withdraw()
            leave()
        if not timers:
            timers.append(threading.Timer(grace_of(str(folder))[0], enforce))
            timers[0].start()
        terminate(leave)

    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    signal.signal(signal.SIGTERM, on_term)
    # asyncio replaces the default handler by one that waits for the user's function to return.
    signal.signal(signal.SIGINT, lambda *received: signal.default_int_handler(*received))
    try:
        yield
    finally:
        for timer in timers:
            timer.cancel()
        for number, handler in before.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)


class _Console(logging.Handler):
    """Prints what `submit --follow` prints to a pipe, whenever the job logs. A live bar would overwrite a prompt."""

    def __init__(self, job: Job) -> None:
        super().__init__()
        self._events = GrowingEvents(_folder(job) / "metrics.jsonl")
        self._warnings, self._lines = LogWarnings(job), Lines()

    def emit(self, record: logging.LogRecord) -> None:
        for line in self._warnings.new():
            self._lines.warn(line)
        for event in self._events.new():
            self._lines.show(event)
