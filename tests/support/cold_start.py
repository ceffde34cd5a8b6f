"""Run staged jobs, and note what each process imports or compiles after its clock has started.

`python -m tests.support.cold_start RUN_DIR...` writes `late.json` in the folder of each process. The processes are
forked from this interpreter, which has imported only what `kuiper.run` imports before it reads a job.
"""

import json
import os
import socket
import sys
import time
import traceback
from multiprocessing import get_context
from pathlib import Path

from kuiper import run
from kuiper.link.clock import WallClock
from kuiper.runtime.process import Process

SMALL = {"numpy.ctypeslib"}


def watch_kernels(found):
    from numba.core.compiler_lock import global_compiler_lock as lock  # held to compile, and to read the cache

    acquire = lock.acquire

    def noted():
        callers = [frame for frame in traceback.extract_stack() if frame.filename.startswith(os.path.dirname(run.__file__))]
        found.add("kernel in " + " > ".join(frame.name for frame in callers[-5:]))
        acquire()

    lock.acquire = noted


def be(run_dir, rank, name, listener):
    before, kernels, set_clock, finish = set(), set(), WallClock.set, Process.finish

    def started(clock, elapsed):
        if not before:
            before.update(sys.modules)
            if "numba" in before:
                watch_kernels(kernels)
        set_clock(clock, elapsed)

    def finished(process, job):
        assert before, "the job has no wall clock"
        modules = {".".join(each.split(".")[:2]) for each in sys.modules.keys() - before}
        libraries = {each for each in modules if each.partition(".")[0] not in {"kuiper", *sys.stdlib_module_names}}
        (run_dir / name / "late.json").write_text(json.dumps(sorted(kernels | libraries - SMALL)))
        finish(process, job)

    WallClock.set, Process.finish = started, finished
    os.dup2(os.open(run_dir / name / "log", os.O_WRONLY | os.O_CREAT), 2)
    if listener:
        os.environ["KUIPER_LISTENER"] = str(listener.detach())
    sys.argv = ["kuiper.run", str(run_dir), str(rank)]
    os._exit(run.main())


def run_job(run_dir):
    listening, children = json.loads((run_dir / "listening.json").read_text()), []
    for rank, placed in enumerate(run.read_config(run_dir)["processes"]):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            children.append(get_context("fork").Process(target=be, args=(run_dir, rank, placed["name"], listening[rank] and listener)))
            children[-1].start()
        while listening[0] and children[0].is_alive() and not (run_dir / "ps" / "endpoint.json").exists():
            time.sleep(0.005)
    for child in children:
        child.join(300)
        child.kill()


if __name__ == "__main__":
    assert not {"numba", "scipy", "torch._dynamo"} & sys.modules.keys()
    for folder in sys.argv[1:]:
        run_job(Path(folder))
