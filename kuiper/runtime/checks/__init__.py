"""Checks that a process makes of its own job, before and during training."""
