"""The time scale of the tests shortens the waits after a failure, and no deadline."""

import runpy

import pytest

from kuiper.agent import timeouts


def waits():
    return ([timeouts.restart_pause(failures) for failures in range(6)], [timeouts.recovery_pause(tries) for tries in range(1, 8)],
            timeouts.given_up_pause(), timeouts.probe_interval(), timeouts.requeue_silence())


def test_only_the_waits_after_a_failure_are_scaled(monkeypatch):
    monkeypatch.delenv(timeouts.SCALE, raising=False)
    assert waits() == ([1, 1, 4, 16, 30, 30], [2, 6, 20, 60, 180, 600, 600], 10, 5, 60)
    monkeypatch.setenv(timeouts.SCALE, "0.1")
    assert waits() == ([0.1, 0.1, 0.4, 1.6, 3, 3], pytest.approx([0.2, 0.6, 2, 6, 18, 60, 60]), 1, 1, 6)
    reloaded = {name: value for name, value in runpy.run_path(timeouts.__file__).items() if name.isupper()}
    assert reloaded == {name: value for name, value in vars(timeouts).items() if name.isupper()}
