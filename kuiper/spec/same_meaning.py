"""The parameters that have the same meaning and scale in several built-in choices."""

from kuiper import registry

EVERY = "every choice"
SAME_MEANING: dict[str, dict[str, str]] = {
    "aggregator": {
        EVERY: "reference search limit",
        "bulyan krum multi_krum": "variant",
        "monna nearest_neighbor_average": "keep",
    },
    "algorithm": {
        "federated": "clients_per_round overcommit weighting local_steps local_epochs exchanges",
        "gossip": "local_steps local_epochs period probability momentum distance_penalty evaluated_peers",
    },
    "attack": {EVERY: "knowledge batches evaluations direction z", "empire ipm": "eps"},
    "compressor": {EVERY: "error_feedback rank ratio"},
    "dataset": {EVERY: "augment download storage samples", "cifar10 cifar100 fashion_mnist mnist": "root"},
    "devices": {EVERY: "ms_per_sample kbit_per_s server_kbit_per_s latency ms_sigma kbit_sigma"},
    "model": {"cifar_resnet cifar_vgg": "norm groups"},
    "optimizer": {"adam adamw": "lr beta1 beta2 eps", "adagrad adam anytime rmsprop sgd": "weight_decay"},
    "partition": {EVERY: "min_samples max_samples rounding"},
    "schedule": {EVERY: "warmup floor step_every", "multistep step": "factor"},
    "selector": {
        "fedscale kuiper oort": "exploration_factor exploration_decay exploration_min alpha round_threshold noise "
        "pacer_delta pacer_step clip_bound cut_off_util sample_window blacklist_rounds blacklist_max_len"
    },
    "server_optimizer": {"fedadagrad fedadam fedyogi": "lr tau beta1 beta2"},
    "topology": {EVERY: "weights degree"},
    "worker_momentum": {EVERY: "clip honest_only", "damped undamped": "beta"},
}
"""Group -> choices, or a family of algorithms -> the parameters on which those of them that have one agree."""


def same_parameters(group: str, first: str, second: str) -> set[str]:
    """Return the parameters whose values apply to both of two choices. Only built-in choices have any."""
    table = registry.table(group)
    if first not in table or second not in table:
        return set()
    families = {registry.family(table[first]), registry.family(table[second])}
    found: set[str] = set()
    for choices, parameters in SAME_MEANING.get(group, {}).items():
        if choices == EVERY or families == {choices} or {first, second} <= set(choices.split()):
            found.update(parameters.split())
    return found
