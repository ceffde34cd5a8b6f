"""Size limits of a job, checked by arithmetic alone. They lie far above real use and catch mistyped sizes.

Sizes that only loading the data reveals count as 1, so each estimate is a lower bound.
"""

import math
from itertools import pairwise

from kuiper import registry
from kuiper._base.byte_sizes import size_text
from kuiper.config.bounds.rows import arrival
from kuiper.config.sizes import Conf, Report, declared, shape
from kuiper.spec.job import Spec

MAX_PARAMETERS = 2_000_000_000
MAX_LAYERS = 10_000
MAX_SIMULATED_PARAMETERS = 250_000_000_000
MAX_SYNTHETIC_VALUES = 10_000_000_000
MAX_BATCH_VALUES = 2_000_000_000
MAX_COMPARED = 100_000
MAX_ALL_TO_ALL = 10_000


def parameters(conf: Conf) -> int:
    """Return a lower bound on the parameters of a built-in model whose size the spec sets; 0 for any other model."""
    model, dataset = conf["model"], conf["dataset"]
    features, classes = _features(dataset), _classes(dataset)
    tokens = classes if dataset.get("_classes_") == "tokens" else 1
    match declared("model", model, "_name_"):
        case "mlp" | "thesis_mnist" | "softmax":
            widths = [features, *model.get("hidden", ()), classes]
            return sum((inputs + 1) * outputs for inputs, outputs in pairwise(widths))
        case "lstm":  # as if bidirectional, which has fewer
            width = model["width"] // 2 * 2
            return (tokens + 4 * width) * model["embedding"] + (6 * model["layers"] - 4) * width**2 + width * classes
        case "transformer":
            width, layers = model["width"], 1 if model["shared"] else model["layers"]
            return (tokens + features + width) * (model["embedding"] or width) + (12 * layers - 1) * width**2
        case "bigram" | "bag_of_words":
            return tokens * classes
    return 0


def model(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """Check the size of the model, and of all its copies in a simulation where each node has one."""
    chosen, count, nodes = conf["model"], parameters(conf), conf["num_workers"]
    if count > MAX_PARAMETERS:
        message = f"is {chosen['_name_']} with {_excess(count, 'parameters', MAX_PARAMETERS)}"
        report("model", message, "use narrower or fewer layers")
    elif count and (layers := chosen.get("layers") or len(chosen.get("hidden", ()))) > MAX_LAYERS:
        report("model", f"has {layers:,} layers; the limit is {MAX_LAYERS:,}", "use fewer layers")
    elif simulate and conf["algorithm"].get("_own_models_") and nodes * count > MAX_SIMULATED_PARAMETERS:
        total = _excess(nodes * count, "parameters", MAX_SIMULATED_PARAMETERS)
        report("num_workers", f"is {nodes}, and their models have {total}", "use fewer nodes or a smaller model")


def data(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """Check the size of a synthetic dataset and of a batch."""
    dataset, size = conf["dataset"], conf["batch_size"]
    features = _features(dataset)
    if (declared("dataset", dataset, "_name_") or "").startswith("synthetic"):
        targets = dataset.get("outputs") or dataset.get("tags") or 1
        generator = _classes(dataset) * dataset.get("tokens", features)
        values = (dataset["samples"] + dataset["test_samples"]) * (features + targets) + generator
        if values > MAX_SYNTHETIC_VALUES:
            message = f"is {dataset['_name_']} with {_excess(values, 'values', MAX_SYNTHETIC_VALUES)}"
            report("dataset", message, "use fewer or smaller samples, or fewer classes")
    if size * features > MAX_BATCH_VALUES:
        message = f"is {size}, and a batch has {_excess(size * features, 'values', MAX_BATCH_VALUES)}"
        report("batch_size", message, "use a smaller batch or smaller samples")


def pairs(conf: Conf, spec: Spec, simulate: bool, report: Report) -> None:
    """Check robust aggregation whose cost is quadratic in the number of nodes. Graphs have their own limits."""
    algorithm, nodes = conf["algorithm"], conf["num_workers"]
    if registry.uses(algorithm, "topology"):
        return
    if not registry.has_server(algorithm) and nodes > MAX_ALL_TO_ALL:
        message = f"is {nodes}, and in {algorithm['_name_']} each node sends to all; the limit is {MAX_ALL_TO_ALL:,}"
        report("num_workers", message, "use fewer nodes, or robust_gossip on a sparse graph")
        return
    first, inputs = [*conf["pre_aggregator"], conf["aggregator"]][0], arrival(dict(conf)).rows
    known = registry.table("pre_aggregator" if conf["pre_aggregator"] else "aggregator")
    if inputs > MAX_COMPARED and "n^2" in known.get(first["_name_"], {}).get("_cost_", ""):
        report(
            "num_workers",
            f"is {nodes}, and {first['_name_']} compares {inputs:,} inputs in pairs, which needs at least "
            f"{size_text(4 * inputs**2)}; the limit is {MAX_COMPARED:,} inputs",
            "use fewer nodes, or a coordinate-wise aggregator such as median",
        )


def _features(dataset: Conf) -> int:
    return math.prod(side for side in shape(dataset) or () if isinstance(side, int))


def _classes(dataset: Conf) -> int:
    """Return the number of classes that a dataset declares, directly or as the name of a parameter."""
    declared = dataset.get("_classes_", 1)
    return dataset.get(declared, declared) or 1


def _excess(count: int, noun: str, limit: int) -> str:
    count = min(count, 10**30)  # Python refuses to print very long integers
    return f"at least {count:,} {noun}, which need {size_text(4 * count)}; the limit is {limit:,} {noun}"
