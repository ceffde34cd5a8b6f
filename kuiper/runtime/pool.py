"""Processes that compute for another one: `python -m kuiper.runtime.pool`, started by `Pool`.

They are started before slow imports, so that they load while their parent does.
"""

from __future__ import annotations

import gc
import json
import logging
import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from kuiper._base.user_code import details
from kuiper.files.yaml_text import parse
from kuiper.identity.used_files import recording_used_files

MEMORIES = 5  # samples, the call, and three matrices of rows


def anonymous_file() -> int:
    """Return the descriptor of an empty file without a name, in memory where the system can do that."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("kuiper")
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


class Pool:
    """`count` processes that build the learner of process `rank` and wait for work.

    They end when this process does, however it ends, and carry the run's marker like it.

    Attributes:
        memories, chunk_pipe, sockets: arguments of `kuiper.learner.pool.PooledLearner`.
        processes: in the order of `sockets`.
    """

    def __init__(self, run_dir: Path, rank: int, count: int) -> None:
        self.memories = [anonymous_file() for _ in range(MEMORIES)]
        reading_end, self.chunk_pipe = os.pipe()
        self.sockets: list[socket.socket] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        for _ in range(count):
            here, there = socket.socketpair()
            inherited = [*self.memories, reading_end, there.fileno()]
            command = [sys.executable, "-m", "kuiper.runtime.pool", str(run_dir), str(rank), *map(str, inherited)]
            self.processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=inherited))
            there.close()
            self.sockets.append(here)
        os.close(reading_end)


def main() -> None:
    run_dir, rank, *numbers = sys.argv[1:]
    *memories, chunk_pipe, parent = (int(number) for number in numbers)
    link = socket.socket(fileno=parent)
    try:
        config = parse((Path(run_dir) / "config.yaml").read_text())
        with recording_used_files(Path(run_dir, config["processes"][int(rank)]["name"]), config["job"]):
            work(config, int(rank), memories, chunk_pipe, link)
    except Exception as error:
        remedy = getattr(error, "remedy", "") or "see the traceback in the log"
        message = f"{type(error).__name__}: {getattr(error, 'message', error)}"[:10_000] + details(error)
        said = {"message": message, "remedy": remedy}
        link.sendall(bytes(8) + json.dumps(said).encode() + b"\n")  # see `kuiper.learner.pool._DONE`
        raise


def work(config: dict[str, Any], rank: int, memories: list[int], chunk_pipe: int, parent: socket.socket) -> None:
    import numpy as np
    import torch

    from kuiper.learner import pool
    from kuiper.runtime.build import Builder
    from kuiper.runtime.checks.self_check import checked_learner

    logging.getLogger("kuiper").setLevel(logging.ERROR)  # of the samples and the model, the parent has warned
    torch.set_num_threads(config["conf"]["threads"])
    torch.autograd.set_multithreading_enabled(False)  # as in `configure_torch`
    builder = Builder(config)
    device = config["processes"][rank]["device"]  # the CPU: no other has a pool
    learner = checked_learner(builder, builder.adversary(), device, pool.samples(parent, memories, builder.dataset))
    learner.gradients(learner.model.theta.clone(), np.arange(1), 1)  # the first call is slow
    gc.freeze()
    pool.serve(learner, builder.optimizer(learner), memories, chunk_pipe, parent)


if __name__ == "__main__":
    main()
