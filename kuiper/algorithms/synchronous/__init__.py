"""Synchronous training: a parameter server, and all-reduce."""

from kuiper.algorithms.synchronous.all_reduce import AllReduce
from kuiper.algorithms.synchronous.parameter_server import ParameterServer

__all__ = ["AllReduce", "ParameterServer"]
