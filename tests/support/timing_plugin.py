"""`pytest --record-times`: write the CPU time of each test, with that of all its processes, to tests/times.txt."""

import os
import shlex
import sys
import time
from contextlib import suppress
from statistics import mean

import pytest

from tests.support import forking, reaper
from tests.support.rotation import TIMES, UNRECORDED_SECONDS, function_of, grouped, read_table, write_table

WAITING_SHARE = 0.25
"""A row that mostly waits still occupies a worker, so it is charged at least this share of its duration."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("rotation").addoption("--record-times", action="store_true", help="write this run's times to tests/times.txt")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if not config.option.record_times:
        return
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(Stopwatch())
    else:
        config.option.tx = [f"popen//python={shlex.join([sys.executable, reaper.__file__])}"] * (config.option.numprocesses or 1)
        config.option.dist = "worksteal"
        config.pluginmanager.register(Recorder())


def cpu_seconds_below(pid: int) -> float:
    """Return the CPU time of a process and all its descendants, living or ended, except that of the caller itself."""
    import psutil

    root, total = psutil.Process(pid), 0.0
    for process in [root, *root.children(recursive=True)]:
        with suppress(psutil.NoSuchProcess):
            used = process.cpu_times()
            total += used.children_user + used.children_system
            if process.pid != os.getpid():
                total += used.user + used.system
    return total


class Stopwatch:
    """Measures the rows of one worker, from setup to teardown."""

    def pytest_collection_finish(self) -> None:
        """Pay the costs that would otherwise fall on whichever test comes first."""
        import torch._dynamo  # noqa: F401 - every torch optimizer imports it

        forking.begin(int).join()
        self._others = cpu_seconds_below(os.getppid())

    def pytest_runtest_logstart(self) -> None:
        self._own, self._began = time.process_time(), time.perf_counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        if report.when == "teardown":
            own, duration = time.process_time() - self._own, time.perf_counter() - self._began
            before, self._others = self._others, cpu_seconds_below(os.getppid())
            report.cost = max(own + self._others - before, own, WAITING_SHARE * duration)
        return report


class Recorder:
    """Writes the mean over each test's rows. A test of which no row has passed keeps its entry, or gets a default."""

    def __init__(self) -> None:
        self._costs: dict[str, float] = {}
        self._incomplete: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._incomplete.add(report.nodeid)
        elif report.when == "teardown":
            self._costs[report.nodeid] = report.cost

    def pytest_sessionfinish(self) -> None:
        times = dict.fromkeys(map(function_of, self._incomplete), UNRECORDED_SECONDS) | read_table(TIMES)
        for test, rows in grouped(self._costs.keys() - self._incomplete).items():
            times[test] = float(f"{mean(self._costs[row] for row in rows):.2g}")
        write_table(TIMES, times)
