"""Small federated jobs with the functions of `own_servers`."""

from tests.laws.own_jobs import own

ALLOW = ["tests.laws"]


def fn(name, **parameters):
    return {"_target_": f"tests.laws.own_servers.{name}", **parameters}


def algorithm(name, **parameters):
    return {name: {"clients_per_round": 4, "overcommit": 1, "local_steps": 2, **parameters}}


BASE = {"algorithm": algorithm("fedavg"), "num_workers": 4, "dataset": own("data"), "model": own("net"), "batch_size": 8,
        "optimizer": {"sgd": {"lr": 0.05}}, "rounds": 3, "eval_interval": 3, "self_check": False}
METHOD = {"local_update": fn("client"), "server_update": fn("server"), "server_message": fn("message")}
ALONE = {"algorithm": algorithm("local_only"), "client_holdout": 0.25}
RECORDED = {"local_update": fn("constant_upload"), "server_update": fn("recording")}
