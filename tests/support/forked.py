"""Jobs without agents, whose processes are forked (see forking.py).

What is composed, staged and run is what `submit` composes, stages and runs; a family per mode goes through `submit`.
"""

import os
import sys
import time
from multiprocessing.process import BaseProcess
from pathlib import Path
from socket import create_server, socket

from kuiper import run as entry
from kuiper.agent import processes
from kuiper.cluster.files import write_json
from kuiper.cluster.prepare import run_files
from kuiper.cluster.prepare.run_dirs import draft_jobs, new_run_ids
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from tests.support.forking import begin, take_over

SECONDS = 300.0


class Forked:
    """A job, run to its end.

    Attributes:
        run_dir: as `submit` makes it, but for what only agents need.
        codes: the exit codes of its processes.
    """

    def __init__(self, path: Path, *overrides: str, simulate: bool = False) -> None:
        spec = load(path, list(overrides), simulate=simulate)
        [run_id] = new_run_ids(1)
        config = compose(spec, simulate, run_id)
        [job] = draft_jobs(spec, [config], {})
        certificates = run_files._certificates(job, config, None, 0.0)
        self.run_dir = job.run_dir
        self.listening = [run_files._listen(job, config, process) is not None for process in job.processes]
        for process in job.processes:
            folder = job.paths.process(process.name)
            folder.tls.mkdir(parents=True)
            for name, data in certificates.get(process.name, {}).items():
                (folder.tls / name).write_bytes(data)
        job.paths.config.write_text(dump(config))
        self.codes = start(self.run_dir, self.listening)

    def resume(self) -> None:
        """Go on from the newest checkpoint to the end."""
        (self.run_dir / "ps" / "endpoint.json").unlink(missing_ok=True)
        self.codes = start(self.run_dir, self.listening, "resume")
        self.succeeded()

    def succeeded(self) -> Path:
        """The run directory, of a job that must have succeeded."""
        assert not any(self.codes), f"{self.codes}\n{logs(self.run_dir)}"
        return self.run_dir


def follow(path: Path, *overrides: str, simulate: bool = False) -> Path:
    """Run a spec's job to its end, which must be a success: the run directory."""
    return Forked(path, *overrides, simulate=simulate).succeeded()


def start(run_dir: Path, listening: list[bool], *words: str) -> list[int]:
    """Fork a process per rank, and wait for all."""
    begun: list[BaseProcess] = []
    try:
        for rank, listens in enumerate(listening):
            with create_server(("127.0.0.1", 0)) as listener:
                begun.append(begin(be, run_dir, rank, words, listener if listens else None))
            if rank == 0 and len(listening) > 1:
                await_file(run_dir / "ps" / "endpoint.json", begun[0])
        deadline = time.monotonic() + SECONDS
        for process in begun:
            process.join(max(0.0, deadline - time.monotonic()))
            assert process.exitcode is not None, f"after {SECONDS:g} s\n{logs(run_dir)}"
    finally:
        for process in begun:
            process.kill()
            process.join()
    return [process.exitcode for process in begun]


def await_file(path: Path, process: BaseProcess) -> None:
    while not path.exists() and process.is_alive():
        time.sleep(0.005)


def be(run_dir: Path, rank: int, words: tuple[str, ...], listener: socket | None) -> None:
    """Be the process of that rank, as `python -m kuiper.run` is."""
    name = entry.read_config(run_dir)["processes"][rank]["name"]
    take_over(*[run_dir / name / "log"] * 2)
    write_json(run_dir / name / "proc.json", processes.identity(os.getpid()))
    os.environ["KUIPER_RUN"] = run_dir.name
    if listener is not None:
        os.environ["KUIPER_LISTENER"] = str(listener.detach())
    sys.argv = ["kuiper.run", str(run_dir), str(rank), *words]
    code = entry.main()
    sys.stdout.flush()
    os._exit(code)


def logs(run_dir: Path) -> str:
    """The last lines of every process, for a test that failed."""
    return "\n".join(f"{path.parent.name}: {path.read_text()[-2000:]}" for path in sorted(run_dir.glob("*/log")))
