"""A machine with an emulated GPU, which honours `device` and CUDA_VISIBLE_DEVICES. As a program, it makes a trial build."""

import functools
import os
import runpy
import subprocess
import sys
from contextlib import contextmanager
from unittest.mock import patch

from tests.emulated_gpu import emulated_gpu
from tests.support.forked import be
from tests.support.jobs import _be_manager

TRIAL = "kuiper.runtime.trial"


@contextmanager
def workstation():
    run = subprocess.run
    is_visible = functools.cache(lambda: os.environ.get("CUDA_VISIBLE_DEVICES") != "")  # CUDA reads it once.

    def is_available():
        frame = sys._getframe(1)
        frame = frame.f_back if frame.f_globals["__name__"].endswith("in_process.interpreter") else frame
        return not frame.f_globals["__name__"].startswith("torch") and is_visible()  # torch would call the real driver.

    with (
        emulated_gpu(),
        patch("torch.cuda.is_available", is_available),
        patch("torch.cuda.manual_seed_all", lambda seed: None),
        patch("kuiper.runtime.process.device_of", lambda plan, rank: "cuda" if plan[rank]["device"] != "cpu" and is_visible() else "cpu"),
        patch("subprocess.run", lambda words, **more: run([__name__ if each == TRIAL else each for each in words], **more)),
    ):
        yield


def be_manager(*arguments):
    with workstation():
        _be_manager(*arguments)


def be_process(*arguments):
    os.environ.pop("CUDA_VISIBLE_DEVICES", None)  # that of the suite's fork server
    with workstation():
        be(*arguments)


if __name__ == "__main__":
    with workstation():
        runpy.run_module(TRIAL, run_name="__main__")
