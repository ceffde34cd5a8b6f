"""Byzantine-robust training without a trusted server."""

from kuiper.algorithms.byzantine.byzsgd import ByzSGD
from kuiper.algorithms.byzantine.collectives import Collectives
from kuiper.algorithms.byzantine.learn import Learn, rounds_before
from kuiper.algorithms.byzantine.peers import RobustPeers
from kuiper.algorithms.byzantine.servers import ReplicatedServers

__all__ = ["ByzSGD", "Collectives", "Learn", "ReplicatedServers", "RobustPeers", "rounds_before"]
