"""The jobs of ways.py: each way of writing in each kind of function."""

from tests.laws import ways

WITH_MODEL = ("train_step", "local_update", "evaluate", "server_update", "server_message")
KINDS = (*WITH_MODEL, "aggregator", "pre_aggregator", "attack", "selector", "compressor", "partition")
WAYS = (*ways.OTHERS, *ways.IN_STATE, *ways.ON_MODEL)
CELLS = [(kind, way) for kind in KINDS for way in WAYS if kind in WITH_MODEL or way not in ways.ON_MODEL]
STOPS = {
    "state": {"evaluate": "client_holdout", "server_message": "change `state` in `server_update`", "selector": "subclass of kuiper.selection.Selector",
              "compressor": "'state' that nothing gives", "partition": "'state' that nothing gives"},
    "attributes": {"selector": "self.calls.*only in __init__",
                   "compressor": "self.calls.*error_feedback"},
}
"""The remedies of the cells that stop, for the ways that keep something in `state` and on `self`."""
UNDONE = ("evaluate", "attributes")
"""The cell whose changes are undone with a warning, so that its last score is that of a new object, as in the plain loop."""
ROUNDS, LR = 4, 0.3


def named(name, **arguments):
    return {"_target_": f"tests.laws.ways.{name}", **arguments}


def target(kind, way):
    return kind if way in ways.IN_STATE else kind.title().replace("_", "")


def conf_of(kind, way):
    """FedAvg in which a batch is a client's whole data, so that a plain loop needs no order of samples."""
    conf = {"algorithm": {"fedavg": {"clients_per_round": 2 if kind == "selector" else ways.CLIENTS, "overcommit": 1, "local_steps": 2}},
            "num_workers": ways.CLIENTS, "dataset": named("data"), "model": named("net"), "partition": named("in_order"), "clock": "virtual",
            "batch_size": ways.SAMPLES // ways.CLIENTS, "optimizer": {"sgd": {"lr": LR}}, "rounds": ROUNDS, "eval_interval": 1,
            "checkpoint_interval": 2, "evaluate": named("score"), "primary_metric": "loss", "self_check": kind in WITH_MODEL[:3]}
    conf |= {"server_message": {"local_update": named("train")}, "attack": {"num_byzantine": 1, "byzantine": [3], "f": 0}}.get(kind, {})
    return conf | {kind: named(target(kind, way), way=way)}
