"""The model that a recorded metric describes. Every output takes its labels from here. Imports no torch."""

from kuiper._base.score import ATTACK_SUCCESS, CLIENT_MEANS, PEERS, SERVER, Score
from kuiper._base.score.names import NODES, VALIDATION, name_fault, summarizes_primary


def other_holder(name: str, primary: Score) -> str:
    """Return the holder of the model behind a metric of an evaluation, if a reader could take it for the clients'.

    Returns:
        SERVER for the server's model. PEERS or CLIENTS for their models on the common test set, beside a mean over
        their own samples. "" for all other numbers, and in a job with one model and one test set.
    """
    is_of_nodes = name.startswith(NODES) and summarizes_primary(name)
    metric = primary._per_model().name if is_of_nodes else name.removeprefix(VALIDATION)
    if name_fault(metric) and metric != ATTACK_SUCCESS.name:
        return ""
    if primary._returned and metric not in primary._returned and primary._common_model != PEERS:
        return SERVER
    if name != metric or (
        name == ATTACK_SUCCESS.name and primary.name in CLIENT_MEANS and primary._common_model == SERVER
    ):
        return ""
    return primary._common_model if primary._common_model == SERVER or primary.name in CLIENT_MEANS else ""


def with_holder(label: str, holder: str) -> str:
    """Return a label such as `server F1`, given the result of `other_holder`."""
    if holder == SERVER:
        return f"{SERVER} {label}"
    return f"{label} on the common test set" if holder else label
