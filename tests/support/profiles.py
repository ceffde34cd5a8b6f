"""The work of a client in the tests of device profiles."""

BATCH, LOCAL_STEPS = 30, 20
