"""Gossip: nodes that hold a model each, and exchange with their neighbours on a graph."""

from kuiper.algorithms.gossip.asynchronous import ADPSGD
from kuiper.algorithms.gossip.base import GossipMethod
from kuiper.algorithms.gossip.block import Block
from kuiper.algorithms.gossip.choco import Choco
from kuiper.algorithms.gossip.d2 import D2, ExactDiffusion
from kuiper.algorithms.gossip.d_psgd import DPSGD
from kuiper.algorithms.gossip.deep_squeeze import DeepSqueeze
from kuiper.algorithms.gossip.gradient_tracking import GradientTracking
from kuiper.algorithms.gossip.no_comm import NoComm
from kuiper.algorithms.gossip.power import PowerGossip
from kuiper.algorithms.gossip.push_sum import OSGP, SGP
from kuiper.algorithms.gossip.quasi_global import QuasiGlobal
from kuiper.algorithms.gossip.random_peers import ElasticGossip, GossipingSGD
from kuiper.algorithms.gossip.relay import RelaySGD
from kuiper.algorithms.gossip.robust import RobustGossip

__all__ = [
    "ADPSGD",
    "D2",
    "DPSGD",
    "OSGP",
    "SGP",
    "Block",
    "Choco",
    "DeepSqueeze",
    "ElasticGossip",
    "ExactDiffusion",
    "GossipMethod",
    "GossipingSGD",
    "GradientTracking",
    "NoComm",
    "PowerGossip",
    "QuasiGlobal",
    "RelaySGD",
    "RobustGossip",
]
