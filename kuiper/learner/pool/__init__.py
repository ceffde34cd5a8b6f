"""Computes the independent tasks of a simulation in forked processes, with the results of one process."""
