"""The detector for the runs before 0.12.0 whose aggregator decided the running statistics."""

from kuiper._base.attackers import expects_attackers
from kuiper.results.corrections.detectors import NO, Affected, yes_if
from kuiper.results.corrections.stored_run import StoredRun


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


def _aggregates_batch_norm(run: StoredRun) -> Affected:
    """Tell whether nodes sent BatchNorm statistics. A trial call may have changed the default of `buffers`."""
    used = {each["key"]: each for each in next(run.events("start"), {}).get("settings", ())}.get("buffers", {})
    if used.get("value", run.conf.get("buffers")) != "aggregate":
        return NO
    if run.choice("algorithm").get("_target_", "").endswith((".FedBN", ".LocalOnly")):  # Their clients keep them.
        return NO
    return yes_if(used.get("matters"))
