"""`training_perf`: accuracy over time, a pickle of builtins that scripts written for Kuiper read.

Reading a pickle can run anything, so `load_perf` refuses every global. The one exception is
`collections.OrderedDict`, which older files hold; it is read as a dict.
"""

import pickle
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from kuiper._base.score import ACCURACY, PERPLEXITY, perplexity
from kuiper.compat import formats
from kuiper.errors import RecordError
from kuiper.files import plain_pickle
from kuiper.record.atomic import as_record_error, write_bytes
from kuiper.record.plain import find_foreign, plain

FORMAT = formats.VERSIONS["training_perf"]
PROTOCOL = 4  # Python 3.4 and later read it
_START_BYTES = 1 << 20
"""A longer file is refused from this many bytes, unless they look like a training_perf."""
KEYS = {"top_1": "top_1: ", "top_5": "top_5: "}
"""Scores by name, and their keys in an evaluation: the colon and the space belong to Kuiper's."""


@dataclass
class TrainingPerf:
    """Builds the content of a `training_perf`; the fields are its keys.

    Args:
        data_set: name of the dataset.
        model: name of the model.
        sample_mode: how clients are selected; the selector's name, or "all" where none selects.
        gradient_policy: what turns gradients or updates into a model: the algorithm, and the server's optimiser after a
            plus sign unless it adds the mean. Plots of Kuiper's name a run by this and by sample_mode.
        task: cv, speech, nlp or text.
        job_name: of the job.
        run_id: of the run.
        seed: of the run.
        config: the resolved job_conf.
        diverged: the first step or round at which the run diverged; None while it has not.
        score: the score that leads, as `kuiper._base.score.Score.as_dict` has it.
        degraded: absences of nodes, see `kuiper.results.degraded`; the key is left out without any.
        early_end: why the run ended before its last step, see `kuiper.results.early_end`; left out if it did not.
        caveats: those that rank 0 knows, see `kuiper.results.caveats`; left out without any.
        disturbances: rollbacks, resumes, moves and stalls, see `kuiper.results.disturbances`; left out without any.
        attack_shares: see `kuiper.results.attack_shares`; left out without an attack, and until the run ends.
        seed_references: see `kuiper.results.seed_references`; left out without any.
    """

    data_set: str
    model: str
    sample_mode: str
    gradient_policy: str
    task: str
    job_name: str = ""
    run_id: str = ""
    seed: int = 0
    config: dict[str, Any] = field(default_factory=dict)
    diverged: int | None = None
    score: dict[str, Any] = field(default_factory=ACCURACY.as_dict)
    degraded: list[dict[str, Any]] = field(default_factory=list)
    early_end: dict[str, Any] | None = None
    caveats: dict[str, str] = field(default_factory=dict)
    disturbances: list[dict[str, Any]] = field(default_factory=list)
    attack_shares: dict[str, dict[str, Any]] = field(default_factory=dict)
    seed_references: dict[str, list[str]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.perf: dict[int, dict[str, Any]] = {}

    def add(self, round: int, clock: float, loss: float | None = None, **more: Any) -> None:
        """Record one evaluation; a second one of the same round replaces the first.

        Args:
            round: the round or step just ended; 0 is the initial model.
            clock: seconds since the start, virtual or wall.
            loss: mean test loss; None leaves the key out.
            more: further scores and values, plain builtins or arrays.
        """
        self.perf[int(round)] = {
            "round": int(round),
            "clock": float(clock),
            **({} if loss is None else {"loss": float(loss)}),
            **{KEYS.get(name, name): plain(value) for name, value in more.items()},
        }

    def as_dict(self) -> dict[str, Any]:
        """The whole file as one dict of builtins."""
        keys = {each.name: getattr(self, each.name) for each in fields(self)}
        optional = ("degraded", "early_end", "caveats", "disturbances", "attack_shares", "seed_references")
        keys = {name: value for name, value in keys.items() if value or name not in optional}
        return plain({**keys, "perf": None, "format": FORMAT}) | {"perf": dict(self.perf)}  # `add` has converted it.


def dump_perf(path: Path, perf: dict[str, Any]) -> None:
    """Write `perf` atomically.

    Raises:
        RecordError: something in it is not a plain builtin, or the file cannot be written.
    """
    foreign = find_foreign(perf)
    if foreign is not None:
        raise RecordError(
            f"cannot write {path}: {foreign} is not a plain builtin",
            "convert it to dict, list, tuple, str, int, float, bool or None first",
        )
    write_bytes(path, pickle.dumps(perf, protocol=PROTOCOL))


def load_perf(path: Path) -> dict[str, Any]:
    """Read a `training_perf`, this version's, an older one's, Oort's or FedScale's; nothing in the file is ever run.

    Returns:
        The dict that federated learning scripts expect: data_set, model, ..., perf by round.

    Raises:
        RecordError: the file cannot be read, asks for a class or function, or holds no `perf`.
    """
    with as_record_error("read", path, "give the run's ps/training_perf; it appears with the first evaluation"):
        if Path(path).stat().st_size > _START_BYTES:
            with open(path, "rb") as file:
                if not plain_pickle.mentions(file.read(_START_BYTES), ("data_set", "perf")):
                    raise _not_ours(path, "it does not begin like a pickle with the key 'data_set' or 'perf'")
        data = Path(path).read_bytes()
    try:
        content = plain_pickle.loads(data)
    except pickle.UnpicklingError as error:
        raise _not_ours(path, str(error)) from error
    formats.require_known(path, content, "training_perf")
    foreign = find_foreign(content)
    if foreign is not None:
        raise _not_ours(path, foreign)
    if not (isinstance(content, dict) and isinstance(content.get("perf"), dict)):
        raise _not_ours(path, "it has no 'perf' by round")
    return content if "format" in content else _translated(content)


def _translated(content: dict[str, Any]) -> dict[str, Any]:
    """Return what Oort or FedScale wrote as if it were ours.

    FedScale's accuracies have no colon. They are fractions, or in older versions percent, which any value above 1
    shows. Oort's round 0 was not evaluated and is all zeros.
    """
    entries = [entry for entry in content["perf"].values() if isinstance(entry, dict)]
    accuracies = [entry[name] for entry in entries for name in KEYS if isinstance(entry.get(name), int | float)]
    factor = 1.0 if any(accuracy > 1 for accuracy in accuracies) else 100.0
    perf: dict[Any, Any] = {}
    for round, entry in content["perf"].items():
        if not isinstance(entry, dict):
            perf[round] = entry
        elif any(entry.values()):
            percent = {KEYS[name]: factor * entry[name] for name in KEYS if isinstance(entry.get(name), int | float)}
            perf[round] = {key: value for key, value in entry.items() if key not in KEYS} | percent
            if content.get("task") == "nlp" and isinstance(entry.get("loss"), int | float):
                perf[round]["perplexity"] = perplexity(entry["loss"])
    score = {"score": PERPLEXITY.as_dict()} if content.get("task") == "nlp" else {}
    return {**content, **score, "perf": perf}


def scores_by_name(perf: dict[str, Any]) -> dict[int, dict[str, Any]]:
    """Return the evaluations of what `load_perf` returns, with scores under their own names: `top_1` for `top_1: `."""
    names = {key: name for name, key in KEYS.items()}
    entries: dict[int, dict[str, Any]] = perf["perf"]
    return {
        round: {names.get(key, key): value for key, value in entry.items()} if isinstance(entry, dict) else entry
        for round, entry in entries.items()
    }


def _not_ours(path: Path, reason: str) -> RecordError:
    return RecordError(
        f"{path} is not a training_perf: {reason}",
        "it is damaged or was not written by kuiper; do not open it with pickle.load",
    )
