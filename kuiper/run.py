"""The entry of one process: `python -m kuiper.run <run_dir> <rank> [resume] [ended]`.

Rank 0 writes its address before slow imports, so that the other processes start
while it still loads. With `ended` it only tells the server, on another host, that the process of
that rank has failed for good (see agent/supervisor.py).
"""

import json
import os
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper._base import user_code
from kuiper.agent.protocol import PULSE
from kuiper.compat import formats
from kuiper.compat.keys import fixed_pool
from kuiper.errors import Cause, KuiperError, RecordError, ungrouped
from kuiper.files.yaml_text import parse
from kuiper.identity.used_files import recording_used_files
from kuiper.record.atomic import write_json, write_reserved_json
from kuiper.record.log import bunyan_handler, bunyan_logger, messages_to
from kuiper.results.caveats import FILE_MISSED
from kuiper.results.starting import announce
from kuiper.runtime.cores import Cores
from kuiper.runtime.hardware_errors import hardware_cause, is_disk_full, kernel_remedy
from kuiper.runtime.missing_files import missing_file_remedy
from kuiper.runtime.out_of_memory import gpu_memory_remedy
from kuiper.runtime.shutdown import exit_at_once, exit_process, last_steps, long_lived

if TYPE_CHECKING:
    from kuiper.record.recorder import Recorder
    from kuiper.work.lookups import Lookups

LOCAL = "127.0.0.1"


def read_config(run_dir: Path) -> dict[str, Any]:
    """Read the resolved configuration of a run."""
    config: dict[str, Any] = parse((run_dir / "config.yaml").read_bytes())
    formats.require_known(run_dir / "config.yaml", config)
    return config


def inherited_listener() -> socket.socket | None:
    """Return the socket that the agent has bound to this process's port; None without one."""
    number = os.environ.pop("KUIPER_LISTENER", None)
    if number is None:
        return None
    os.set_inheritable(int(number), False)
    return socket.socket(fileno=int(number))


def report_error(error: BaseException, folder: Path, name: str, in_copy: bool = False) -> int:
    """Write error.json and the last line of the log; return the exit code. A submitted job runs `in_copy`."""
    known = error if isinstance(error, KuiperError) else None
    cause = known.__cause__ if known else error
    details = user_code.details(cause) if cause else ""
    remedy = known.remedy if known else user_code.remedy(error) if details else "see the traceback in the log"
    if in_copy:
        remedy = missing_file_remedy(cause) or remedy
    if hardware_cause(cause) and not known:
        remedy = "check the GPU and the free memory of this host; if other hosts fail too, see the traceback in the log"
    remedy = gpu_memory_remedy(cause) or remedy
    remedy = kernel_remedy(cause, remedy)
    if user_code.is_debugger_quit(cause):
        remedy = "a submitted job has no terminal: remove the `breakpoint()`, or debug with `kuiper run SPEC`"
    if isinstance(known, RecordError) and is_disk_full(cause):
        known.because(Cause.DISK_FULL)
    report = {
        "type": type(error).__name__,
        "message": (known.message if known else str(error)) + details,
        "remedy": remedy,
        "node": name,
        "cause": hardware_cause(cause) or (known.cause if known else Cause.ERROR),
        "peers": known.peers if known else (),
    }
    text = f"{report['type']}: {report['message']}\n  -> {report['remedy']}"
    bunyan_logger(name, sys.stderr).critical("%s", text, exc_info=None if known else error)
    try:
        write_json(folder / "error.json", report)
    except RecordError:
        with suppress(RecordError):  # the exit code still shows the failure
            write_reserved_json(folder / "error.json", report)
    return known.exit_code if known else 1


def leave() -> None:
    """End the process at once, with the exit code of SIGTERM."""
    exit_at_once(143)


def _start_anew(arguments: list[str], folder: str, variables: dict[str, str]) -> None:
    """Replace this process by a new interpreter, with the folder, environment and socket that it began with."""
    if "KUIPER_LISTENER" in variables:
        os.set_inheritable(int(variables["KUIPER_LISTENER"]), True)
    if variables.get(PULSE):
        Path(variables[PULSE]).unlink(missing_ok=True)
    sys.stdout.flush()
    os.chdir(folder)
    os.execve(sys.executable, [sys.executable, "-m", "kuiper.run", *arguments], variables)


@contextmanager
def _in_work_folder(
    config: dict[str, Any], run_dir: Path, rank: int
) -> Iterator[tuple[dict[str, Any], Lookups | None]]:
    """Move a job with the user's code into its work folder, and record the files that it uses.

    Yields the configuration for that place, and the paths that the code looks for there.
    """
    folder, place = run_dir / config["processes"][rank]["name"], None
    if config["job"]["allow"]:
        from kuiper.work.lookups import announcing_absent_files
        from kuiper.work.training import TrainingFolder

        place = TrainingFolder.of(config, run_dir, rank)
    if place is None:
        with recording_used_files(folder, config["job"]):
            yield config, None
        return
    last_steps.append(place.leave)
    placed = place.enter()
    with (
        recording_used_files(folder, config["job"], copy=place.lookups),
        announcing_absent_files(),
        place.trial_writes.guarding(),
    ):
        yield placed, place.lookups


def _note_miss(recorder: Recorder, text: str) -> None:
    recorder.log.warning("%s", text)
    recorder.set_caveats({FILE_MISSED: text})


def main() -> int:
    start_anew = partial(_start_anew, sys.argv[1:], os.getcwd(), dict(os.environ))
    signal.signal(signal.SIGTERM, lambda *_: leave())
    run_dir, rank = Path(sys.argv[1]), int(sys.argv[2])
    config = read_config(run_dir)
    name = config["processes"][rank]["name"]
    folder = run_dir / name
    if sys.argv[-1] == "ended":
        from kuiper.runtime.rollback import report_failure

        try:
            report_failure(config, run_dir, rank)
        except KuiperError as error:
            bunyan_logger(name, sys.stderr).info("the server was not told of the end, or knew of it: %s", error.message)
        return 0
    try:
        listener = inherited_listener()
        if listener is not None and rank == 0:
            host, port = listener.getsockname()[:2]
            host = config["processes"][0]["host"] if host != LOCAL else host
            placed = json.loads(os.environ.get("KUIPER_ENDPOINT", "{}"))  # by the agent
            write_json(folder / "endpoint.json", {"host": host, "port": port, **placed})
        announce(folder, "importing PyTorch")
        cores = Cores(config["conf"]["threads"], fixed_pool(config["conf"]))
        with long_lived():
            from kuiper.runtime.process import Process
        attempt = int(os.environ.get("KUIPER_ATTEMPT", "0"))
        resume = sys.argv[3:] == ["resume"] and attempt == 0
        queued = "KUIPER_QUEUED" in os.environ
        with (
            messages_to([bunyan_handler(name, sys.stderr)]),
            _in_work_folder(config, run_dir, rank) as (config, lookups),
        ):
            process = Process(config, run_dir, rank, listener, resume, attempt, cores, queued)
            process.second_start.replace_process = start_anew
            signal.signal(signal.SIGTERM, lambda *_: process.terminate(leave))
            with process.recorder:
                if lookups:
                    lookups.on_miss(partial(_note_miss, process.recorder))
                process.run()
    except BaseExceptionGroup as group:
        return report_error(ungrouped(group), folder, name, in_copy=True)
    except (Exception, SystemExit) as error:  # The user's code may call sys.exit.
        return report_error(error, folder, name, in_copy=True)
    return 0


if __name__ == "__main__":
    has_user_code = bool(read_config(Path(sys.argv[1]))["job"]["allow"])
    exit_process(main(), has_user_code)
