"""Notes on the models and the clients that the scores of runs describe."""

from collections.abc import Sequence

from kuiper._base.grouping import grouped
from kuiper._base.score import ATTACK_SUCCESS, CLIENTS, PEERS, SERVER, Score
from kuiper._base.score.names import NODES, NODES_MEAN, VALIDATION
from kuiper.analysis.measures import holder_of
from kuiper.analysis.runs import Run
from kuiper.results.display_names import METHOD
from kuiper.results.notes import Note, first_few
from kuiper.results.scoring_plan import COMMON

CODE = "scored model"
_MODELS = {SERVER: "the server's model", PEERS: "the peers' models", CLIENTS: "the clients' own models"}


def model_notes(runs: Sequence[Run], name: str) -> list[Note]:
    """Return the notes for an output that shows one metric of some runs."""
    runs = _with_metric(runs, name)
    notes = _on_kinds(runs, name) + _on_servers(runs, name)
    of_clients = [run for run in runs if name.startswith(NODES) or _scored_model(run, name) == CLIENTS]
    return notes + _on_sample(of_clients) + _on_undefined(runs, name) + _on_untrained(of_clients)


def mixes_models(runs: Sequence[Run], name: str) -> bool:
    """Return True if a metric describes the server's model in some runs, and the clients' own models in others."""
    return {CLIENTS, SERVER} <= {_scored_model(run, name) for run in _with_metric(runs, name)}


def _with_metric(runs: Sequence[Run], name: str) -> list[Run]:
    return [run for run in runs if run._scoring and run.evaluations and name in run.evaluations[-1]]


def _scored_model(run: Run, name: str) -> str:
    """Return the holder of the model that a metric describes; "" for a number that is no metric."""
    plan = run._scoring
    assert plan is not None
    primary = Score.of(run._last_evaluation or {})  # `_primary` may be the one that several runs share.
    if holder := holder_of(name, primary):
        return holder
    is_per_client = name.startswith(NODES) or (name.startswith(VALIDATION) and plan.validation != COMMON)
    if is_per_client or (name == ATTACK_SUCCESS.name and plan.tests_backdoor_at_clients):
        return CLIENTS if plan.own_models else plan.common_model
    return plan.common_model if holder_of(name.removeprefix(VALIDATION), primary.of_server()) else ""


def _on_kinds(runs: Sequence[Run], name: str) -> list[Note]:
    if not mixes_models(runs, name):
        return []
    groups = grouped(runs, lambda run: _scored_model(run, name))
    parts = [f"{_MODELS[kind]} for {_names(groups[kind])}" for kind in _MODELS if kind in groups]
    return [_note(f"The scores describe different kinds of model: {'; '.join(parts)}.", runs)]


def _on_servers(runs: Sequence[Run], name: str) -> list[Note]:
    """Name the clients' metric, if the shown one describes another model than theirs."""
    mean = NODES_MEAN + name
    affected = [run for run in runs if run._scoring and run._scoring.own_models and mean in run.evaluations[-1]]
    if not (affected := [run for run in affected if _scored_model(run, name) == SERVER]):
        return []
    whose = f"For {_names(affected)}, {name}" if mixes_models(runs, name) else f"This {name}"
    fact = f"{whose} is that of the server's model, although clients have their own."
    return [_note(fact, affected, f"Their mean is {mean}.")]


def _on_sample(runs: Sequence[Run]) -> list[Note]:
    counts: dict[str, None] = {}
    for run in runs:
        conf, scored = run.config["conf"], run.evaluations[-1].get("nodes_scored")
        if scored is not None and scored < (honest := conf["num_workers"] - conf["num_byzantine"]):
            counts[f"{scored} of {honest}"] = None
    return [_note(f"Only {first_few(list(counts))} clients are scored.", runs)] if counts else []


def _on_undefined(runs: Sequence[Run], name: str) -> list[Note]:
    counts = {run.folder: run.evaluations[-1].get(f"{name}_left_out") for run in runs}
    if not (affected := [run for run in runs if isinstance(counts[run.folder], int) and counts[run.folder]]):
        return []
    most = max(counts[run.folder] or 0 for run in affected)
    metric, count = name.removeprefix(NODES_MEAN), f"up to {most}" if affected[1:] else str(most)
    fact = f"For {_names(affected)}, the mean leaves out {count} of the clients, at which {metric} is undefined."
    return [_note(fact, affected)]


def _on_untrained(runs: Sequence[Run]) -> list[Note]:
    if not (affected := [run for run in runs if run.evaluations[-1].get("nodes_untrained")]):
        return []
    most = max(run.evaluations[-1]["nodes_untrained"] for run in affected)
    count = f"Up to {most}" if affected[1:] else str(most)
    fact = f"{count} of the scored clients never trained, for {_names(affected)}."
    return [_note(fact, affected, "Run more rounds, or select more clients per round.")]


def _names(runs: Sequence[Run]) -> str:
    """Name some runs by their cells of a study without the seed, or else by their jobs."""
    names: dict[str, None] = {}
    for job in (run.config["job"] for run in runs):
        cell = {axis: value for axis, value in (job.get("cell") or {}).items() if axis != "seed"}
        values = [value if axis == METHOD else f"{axis}={value}" for axis, value in cell.items()]
        names[" ".join(values) or job["job_name"]] = None
    return first_few(list(names))


def _note(fact: str, runs: Sequence[Run], advice: str = "") -> Note:
    return Note(CODE, fact, (run.folder for run in runs), advice=advice)
