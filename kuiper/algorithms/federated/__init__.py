"""Federated learning: selected clients train locally, and a server aggregates their updates."""

from kuiper.algorithms.federated.fedavg import FedAvg
from kuiper.algorithms.federated.fedbuff import FedBuff
from kuiper.algorithms.federated.feddyn import FedDyn
from kuiper.algorithms.federated.fednova import FedNova
from kuiper.algorithms.federated.fedprox import FedProx
from kuiper.algorithms.federated.partial_sums import summable
from kuiper.algorithms.federated.qfedavg import QFedAvg
from kuiper.algorithms.federated.scaffold import Scaffold

__all__ = [
    "FedAvg",
    "FedBuff",
    "FedDyn",
    "FedNova",
    "FedProx",
    "QFedAvg",
    "Scaffold",
    "summable",
]
