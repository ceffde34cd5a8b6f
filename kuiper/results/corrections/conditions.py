"""Detectors for the runs before 0.13.0 whose samples or attacks were not those that their code and spec state."""

from kuiper.results.corrections.detectors import NO, POSSIBLY, Affected, has_own_data
from kuiper.results.corrections.stored_run import StoredRun


def paired_unequal_lists(run: StoredRun) -> Affected:
    if not (run.declares("_by_client_") and has_own_data(run)) or run.choice("client_dataset"):
        return NO
    scored = next((each for each in run.events("evaluation") if "nodes_set" in each), {})
    return POSSIBLY if scored.get("nodes_set") == "test" and scored.get("nodes_left_out") else NO
