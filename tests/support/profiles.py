"""The work of a client in the tests of device profiles."""

from __future__ import annotations

BATCH, LOCAL_STEPS = 30, 20
