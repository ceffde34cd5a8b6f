"""Processes forked from one that has imported everything: torch alone takes a second, and the CLI a third of one."""

import functools
import multiprocessing
import os
from collections.abc import Callable
from multiprocessing import forkserver
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

import pytest

CONTEXT = multiprocessing.get_context("forkserver")
PRELOADED = ["tests.support.warm", "tests.support.forked", "tests.support.jobs", "tests.support.fork_server"]
AS_THE_AGENT = {"OMP_NUM_THREADS": "1", "MKL_NUM_THREADS": "1", "GOMP_SPINCOUNT": "0", "OMP_WAIT_POLICY": "passive",
                "ATEN_CPU_CAPABILITY": os.environ.get("ATEN_CPU_CAPABILITY", "avx2")}


@functools.cache
def warm() -> None:
    """Start the process that all others are forked from; it belongs to no test."""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(Path(__file__).parents[2])
        patch.delenv("KUIPER_TEST", raising=False)
        for name, value in AS_THE_AGENT.items():
            patch.setenv(name, value)
        CONTEXT.set_forkserver_preload(PRELOADED)
        forkserver._forkserver.ensure_running()


def share() -> dict[str, Any]:
    """Start that process, and return what another test process needs to `borrow` it."""
    warm()
    server = vars(forkserver._forkserver)
    return {name: server.get(name) for name in ("_forkserver_address", "_forkserver_authkey")}


def borrow(shared: dict[str, Any]) -> None:
    """Fork from the server of another process, which keeps it alive. multiprocessing has no public way to do this."""
    vars(forkserver._forkserver).update(shared, _forkserver_alive_fd=os.open(os.devnull, os.O_WRONLY), ensure_running=lambda: None)


def begin(function: Callable[..., object], *arguments: Any, daemon: bool = False) -> BaseProcess:
    """Start a process that calls a function, and ends when it returns; a daemon ends with this one at the latest."""
    warm()
    process = CONTEXT.Process(target=function, args=arguments, daemon=daemon)
    process.start()
    return process


def take_over(out: Path, err: Path) -> None:
    """Have what this process says go to files."""
    for number, path in ((1, out), (2, err)):
        file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        os.dup2(file, number)
        os.close(file)
