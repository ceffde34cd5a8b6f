"""Shorter waits after failures, in the commands, agents and watchers that a test starts."""

import pytest

from kuiper.agent import timeouts

SHORT = "0.25"


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setenv(timeouts.SCALE, SHORT)


@pytest.fixture
def real_speed(short_waits, monkeypatch):
    """Wait as long as a user would. The shared labs outlive a test, so their agents keep the short waits."""
    monkeypatch.delenv(timeouts.SCALE)
