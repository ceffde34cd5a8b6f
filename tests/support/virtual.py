"""Jobs on the virtual clock."""

from pathlib import Path
from typing import Any

from tests.support.jobs import events

SLOW = {"devices": {"lognormal": {"server_kbit_per_s": 5000.0, "latency": 0.01}}, "batch_size": 16}
CODED = {"compressor": "qsgd", "compression_cost": {"qsgd": {"encode": 20_000, "decode": 5000}}}
STARS = {
    "fedavg": {
        **SLOW, "model": "softmax", "num_workers": 300, "num_byzantine": 30, "attack": {"ipm": {"eps": 0.5}},
        "algorithm": {"fedavg": {"clients_per_round": 20, "overcommit": 1.3, "local_steps": 2}}, "rounds": 6},
    "guided": {
        **SLOW, "model": "softmax", "num_workers": 40, "selector": "oort", "server_optimizer": "fedyogi_oort",
        "algorithm": {"fedprox": {"clients_per_round": 8, "overcommit": 1.3, "local_steps": 2}}, "rounds": 6},
    "quorum_momentum": {
        **SLOW, "num_workers": 7, "num_byzantine": 1, "attack": "sign_flip", "aggregator": "median",
        "algorithm": "parameter_server", "worker_momentum": 0.5, "steps": 10, "quorum": 3},
    "deadline": {
        **SLOW, "num_workers": 6, "f": 2, "num_byzantine": 1, "attack": "crash", "aggregator": "average",
        "algorithm": "parameter_server", "steps": 8, "deadline": 0.24},
    "offline": {  # a round takes hours: some clients leave before its end
        "model": "softmax", "num_workers": 300, "devices": {"phones": {"ms_per_sample": 20_000}}, "availability": "diurnal",
        "algorithm": {"fedavg": {"clients_per_round": 20, "overcommit": 1.3, "local_steps": 5}}, "rounds": 6},
    "asynchronous": {
        "model": "softmax", "num_workers": 300, "devices": {"phones": {"ms_per_sample": 5000}}, "availability": "diurnal",
        "algorithm": {"fedbuff": {"buffer": 5, "concurrency": 24, "max_staleness": 3, "local_steps": 2}}, "rounds": 8},
}  # fmt: skip
ATTACKED = {**SLOW, "model": "softmax", "num_workers": 6, "num_byzantine": 1, "attack": {"ipm": {"eps": 0.5}}, "steps": 10,
            "aggregator": {"centered_clipping": {"tau": 0.5}}, "checkpoint_interval": 2}
SERVERS = {**ATTACKED, "num_servers": 4, "num_byzantine_servers": 1, "server_attack": {"ipm": {"eps": 0.5}}}
QUORUMS = {
    "byzsgd": {**SERVERS, "algorithm": {"byzsgd": {"model_rule": "median", "gather_period": 3}}},
    "byzsgd_median": {**SERVERS, "algorithm": {"byzsgd": {"model_rule": "median", "variant": "median"}}},
    "learn": {**ATTACKED, "algorithm": {"learn": {"asynchronous": True, "non_iid": True}}},
    "collectives": {**ATTACKED, "algorithm": {"collectives": {"asynchronous": True}}},
    "all_reduce": {**SLOW, "algorithm": "all_reduce", "model": "softmax", "num_workers": 3, "steps": 10, "checkpoint_interval": 2},
    "byzsgd_coded": {**SERVERS, **CODED, "algorithm": {"byzsgd": {"model_rule": "median", "gather_period": 3}}},
    "collectives_coded": {**ATTACKED, **CODED, "algorithm": {"collectives": {"asynchronous": True}}},
}  # fmt: skip


def course(run_dir: str | Path) -> list[dict[str, Any]]:
    """All that is recorded of the steps, but for what the machine took for them."""
    real = ("event", "time", "compute", "wait", "aggregate", "communicate", "evaluate", "checkpoint", "read", "cpu", "wall", "phases")
    return [{key: value for key, value in step.items() if key not in real} for step in events(run_dir, "step")]
