"""Detectors for the runs before 0.10.0 whose aggregated BatchNorm statistics were no mean of the nodes' values."""

import math
import re
from fnmatch import fnmatchcase

from kuiper._base.attackers import expects_attackers
from kuiper.results.corrections.detectors import NO, POSSIBLY, YES, Affected, declares_batch_norm, yes_if
from kuiper.results.corrections.own_models import may_take
from kuiper.results.corrections.stored_run import StoredRun


def stale_changes(run: StoredRun) -> Affected:
    if not run.mentions("max_staleness") or not (has_statistics := _aggregates_batch_norm(run)):
        return NO
    if not next(run.events("step"), None):  # Its record is still on its host.
        return POSSIBLY
    had_stale = yes_if(any(any(step.get("staleness", ())) for step in run.events("step")))
    kept_them = POSSIBLY if run.choice("server_update") else YES  # That function may have replaced the statistics.
    return min(has_statistics, had_stale, kept_them)


def normalized_changes(run: StoredRun) -> Affected:
    if not run.mentions("FedNova") or not (epochs := run.choice("algorithm").get("local_epochs")):
        return NO
    if not (sizes := _smallest_and_largest(run)):
        return min(_aggregates_batch_norm(run), POSSIBLY)
    batch = run.conf.get("batch_size", 1) * run.conf.get("grad_accumulation", 1)
    fewest, most = (math.ceil(round(epochs * size / batch, 9)) for size in sizes)
    return NO if fewest == most else _aggregates_batch_norm(run)


def _smallest_and_largest(run: StoredRun) -> tuple[int, int] | None:
    """Return the sizes of these two clients, if the record tells."""
    start = next(run.events("start"), {})
    if "smallest" in (conditions := start.get("conditions", {})):
        return conditions["smallest"], conditions["largest"]
    if "samples" in start and run.declares("_even_"):
        mean = start["samples"] / start["num_workers"]
        return math.floor(mean), math.ceil(mean)
    return None


def changes_of_sent_weights(run: StoredRun) -> Affected:
    if not run.mentions("server_message") or run.rules < (0, 9, 0) or not may_take(run, "server_message", "send"):
        return NO
    return min(_aggregates_batch_norm(run), POSSIBLY)


def elastic_pulls(run: StoredRun) -> Affected:
    if not run.mentions("ElasticGossip"):
        return NO
    algorithm = run.choice("algorithm")
    most_peers = min(2 if algorithm.get("scaled") else math.inf, run.conf.get("num_workers", 1) - 1)
    weight = algorithm.get("alpha", 0.5) * most_peers  # With `scaled`, a node's pulls stay below this bound.
    may_overshoot = weight > 1 if algorithm.get("scaled") else weight >= 1
    return min(_aggregates_batch_norm(run), POSSIBLY) if may_overshoot else NO


def extrapolating_aggregator(run: StoredRun) -> Affected:
    if not (run.mentions("fltrust") or run.mentions("centered_clipping")):
        return NO
    aggregator = run.choice("aggregator")
    rescales = not aggregator.get("_only_changes_") and re.search(
        r"kuiper\.[\w.]*(fltrust|centered_clipping)", str(aggregator)
    )
    return min(_aggregates_batch_norm(run), POSSIBLY) if rescales else NO


def aggregated_in_second_call(run: StoredRun) -> Affected:
    aggregator = run.choice("aggregator")
    averages = aggregator.get("_name_", "average") == "average" and not run.conf.get("pre_aggregator")
    is_median = aggregator.get("_name_") == "median" and not run.conf.get("pre_aggregator")
    is_outnumbered = 2 * (run.conf.get("f") or 0) >= run.conf.get("num_workers", 1)
    now_selects = is_outnumbered and aggregator.get("_name_") in ("fltrust_root", "foolsgold")
    keeps_median = is_median or (aggregator.get("_only_changes_") and not now_selects)
    if averages or (keeps_median and expects_attackers(run.conf)) or run.conf.get("buffers") == "local":
        return NO
    return yes_if(run.conf.get("running_buffers")) or _aggregates_batch_norm(run)


def shared_by_private_layers(run: StoredRun) -> Affected:
    if not run.mentions("FedPer") or not _aggregates_batch_norm(run):
        return NO
    algorithm = run.choice("algorithm")
    if not (head := algorithm.get("head")):
        return POSSIBLY if algorithm.get("private_layers", 1) > 1 else NO
    if not (variances := run.saved_tensors("running_var")):
        return POSSIBLY
    return yes_if(any(fnmatchcase(f"{name}.", f"{part}.*") for name in variances for part in head))


def _aggregates_batch_norm(run: StoredRun) -> Affected:
    """Tell whether nodes sent BatchNorm statistics. A trial call may have changed the default of `buffers`."""
    used = {each["key"]: each for each in next(run.events("start"), {}).get("settings", ())}.get("buffers", {})
    if used.get("value", run.conf.get("buffers")) != "aggregate":
        return NO
    if run.choice("algorithm").get("_target_", "").endswith((".FedBN", ".LocalOnly")):  # Their clients keep them.
        return NO
    if used:  # From 0.8.0 on, a run records if its model has BatchNorm.
        return yes_if(used.get("matters"))
    variances = run.saved_tensors("running_var")
    if variances or (variances is not None and not run.choice("model").get("lora")):
        return yes_if(variances)
    return declares_batch_norm(run)
