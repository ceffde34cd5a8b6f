"""The table of which algorithm accepts which feature. Each cell is the answer of `check` to a small spec."""

from collections.abc import Mapping
from contextlib import chdir
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from kuiper import registry
from kuiper.config.compose import problems
from kuiper.config.load import load

HEAD = """# Which algorithm accepts which feature

A tick means that `check` accepts the feature with that algorithm. It may still refuse a combination of features.
`local_only` takes an aggregator and attacks on updates [if clients upload](server-step.md#attacks-and-privacy)."""
MODULE = """
def step(model, batch): ...
def client(model, batches, optimizer): ...
def report(model, batches, optimizer, exchange): ...
def server(model, clients): ...
def mix(model, neighbours): ...
def load(client): ...
"""
"""The user's module `mine`, of which `check` reads only the signatures."""
_NOISE = {"gaussian": {"clip": 1.0, "noise": 1.0}}
_POISSON = {"algorithm.weighting": "uniform"}
_SPARSE = {"top_k": {"error_feedback": False}}
_REPORTS = {"local_update": {"_target_": "mine.report"}, "server_update": {"_target_": "mine.server"}}
FEATURES: dict[str, tuple[str, dict[str, Any]]] = {
    "`train_step`": ("training-step.md", {"train_step": {"_target_": "mine.step"}}),
    "`local_update`": ("training-step.md#local_update", {"local_update": {"_target_": "mine.client"}}),
    "`server_update`": ("server-step.md", {"server_update": {"_target_": "mine.server"}}),
    "`exchanges`": (
        "exchanges.md#several-exchanges-in-a-round",
        {"algorithm.exchanges": 2, **_REPORTS},
    ),
    "`peer_update`": ("gossip.md#your-own-method", {"peer_update": {"_target_": "mine.mix"}}),
    "`client_dataset`": (
        "federated.md#data-that-stays-with-each-client",
        {"client_dataset": {"_target_": "mine.load"}},
    ),
    "`aggregator`": ("robustness.md#aggregators", {"aggregator": "median"}),
    "backdoors": ("robustness.md#backdoors", {"attack": "backdoor", "num_byzantine": 1}),
    "attacks on updates": ("robustness.md#attacks", {"attack": "sign_flip", "num_byzantine": 1}),
    "omniscient attacks": ("robustness.md#attacks", {"attack": "ipm", "num_byzantine": 1}),
    "`worker_momentum`": ("robustness.md#worker-momentum", {"worker_momentum": "damped"}),
    "quantisation": ("communication.md#compression", {"compressor": "qsgd"}),
    "sparsification": ("communication.md#compression", {"compressor": _SPARSE}),
    "`selector`": ("federated.md#client-selection", {"selector": "round_robin"}),
    "`server_optimizer`": ("choices.md#server_optimizer", {"server_optimizer": "fedadam"}),
    "`local_dp`": ("privacy.md#local-differential-privacy", {"local_dp": _NOISE}),
    "`central_dp`": ("privacy.md", {"central_dp": _NOISE, **_POISSON}),
    "`quorum`": ("families.md#synchronous-training", {"quorum": 19}),
    "`deadline`": ("families.md#synchronous-training", {"deadline": "5s"}),
    "collective transport": ("communication.md#transports", {"transport": "collective"}),
}
"""Name -> the section that describes the feature, and the keys of job_conf that turn it on."""


def accepted() -> dict[str, list[str]]:
    """Return feature -> the algorithms that accept it. This composes every pair, which takes a few seconds."""
    with TemporaryDirectory() as folder, chdir(folder):
        Path("mine.py").write_text(MODULE)
        algorithms = list(registry.table("algorithm"))
        if unfit := [algorithm for algorithm in algorithms if not _accepts(algorithm, {})]:
            raise ValueError(f"the spec without any feature is refused for {unfit}; adapt it in docs/features.py")
        return {name: [one for one in algorithms if _accepts(one, keys)] for name, (_, keys) in FEATURES.items()}


def _accepts(algorithm: str, keys: Mapping[str, Any]) -> bool:
    declared = registry.table("algorithm")[algorithm]
    job = {"algorithm": algorithm, "num_workers": 20, "dataset": "digits", "model": "mlp", "client_holdout": 0.25}
    job["rounds" if declared.get("_unit_") == "round" else "steps"] = 1000
    if registry.uses(declared, "topology"):
        job["topology"] = "chain"  # It is static, undirected and a tree, so it suits every algorithm.
    for group, plain in ("aggregator", "average"), ("compressor", "none"):  # Some algorithms ask for a choice.
        if registry.uses(declared, group):
            job[group] = plain
    spec = load({"job_name": "features", "allow": ["mine"], "job_conf": {**job, **keys}}, simulate=True)
    return not problems(spec, simulate=True)


def matrix(by_feature: Mapping[str, list[str]]) -> tuple[str, list[str], list[list[str]]]:
    """Return a sentence on the features of all algorithms, and the headings and rows of a table of the others.

    Algorithms that accept the same features share a row.
    """
    algorithms = registry.table("algorithm")
    links = {name: f"[{name}]({section})" for name, (section, _) in FEATURES.items()}
    columns = [name for name in FEATURES if len(by_feature[name]) < len(algorithms)]
    *common, last = [link for name, link in links.items() if name not in columns]
    rows: dict[tuple[str, ...], list[str]] = {}
    for algorithm in sorted(algorithms, key=_family):
        ticks = tuple("✓" if algorithm in by_feature[name] else "" for name in columns)
        rows.setdefault(ticks, []).append(f"`{algorithm}`")
    return (
        f"All algorithms accept {', '.join(common)} and {last}.",
        ["Algorithm", *(links[name] for name in columns)],
        [[", ".join(names), *ticks] for ticks, names in rows.items()],
    )


def _family(algorithm: str) -> tuple[bool, bool]:
    """Sort synchronous algorithms first, then federated ones, then gossip."""
    declared = registry.table("algorithm")[algorithm]
    return registry.uses(declared, "topology"), declared.get("_unit_") == "round"
