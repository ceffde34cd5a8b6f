"""The roles of nodes and of the processes that host them."""

WORKER = "worker"
"""Nodes 0..n-1: workers, peers or clients."""
SERVER = "server"
"""Nodes from n: each holds a model."""
OBSERVER = "observer"
"""The last node of a job without a server: it evaluates and records."""

ATTACK_COUNTS = {
    WORKER: ("attack_messages", "attack_altered"),
    SERVER: ("server_attack_messages", "server_attack_altered"),
}
"""Keys of a step's record, by the role of the attackers: their accepted messages, and those that the attack altered."""
SHARE_COUNTS = {
    WORKER: ("accepted_messages", "attack_over_f"),
    SERVER: ("server_accepted_messages", "server_attack_over_f"),
}
"""More such keys: the accepted messages of all nodes of the role, and the gathers with more than f attackers."""
MISSED_UPLOADS = "attack_missed_uploads"
"""Key of a step's record: uploaded values of attackers that an omniscient attack had no honest ones to work from."""
