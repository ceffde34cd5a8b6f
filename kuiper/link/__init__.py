"""Rows moved between nodes: transports and clocks behind one interface."""

from kuiper.compat.names import moved_names
from kuiper.link.base import AsReceived, Link, Traffic
from kuiper.link.channel import EDGE, NODE, SHARED, STEP, SUM, Channel
from kuiper.link.gathered import Gathered, Received, Request

__all__ = [
    "EDGE",
    "NODE",
    "SHARED",
    "STEP",
    "SUM",
    "AsReceived",
    "Channel",
    "Gathered",
    "Link",
    "Received",
    "Request",
    "Traffic",
]
__getattr__ = moved_names(__name__)
