"""A score by which models are compared: its name, its unit, and which direction is better. Without torch."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

SERVER, PEERS, CLIENTS = "server", "peers", "clients"
"""The holders of the models that a metric describes."""
_OPTIONAL = ("directions", "averaged", "common_model", "is_optional", "returned")
"""Keys of a record for the private fields of `Score`. It has those that are set."""


@dataclass(frozen=True)
class Score:
    """A score of a model on a set of samples.

    Attributes:
        name: its key in records, such as top_1.
        label: its name for people, in lower case.
        unit: behind the number; "%" or "".
        lower_is_better: True for errors and perplexity.
    """

    name: str
    label: str
    unit: str = ""
    lower_is_better: bool = False
    _directions: Mapping[str, bool] = field(default_factory=dict, compare=False, repr=False)
    """`lower_is_better` of the user's metrics, by name, where the job knows it. Only a primary metric has them."""
    _averaged: str = field(default="", compare=False, repr=False)
    """The name of the metric that a mean over clients averages."""
    _common_model: str = field(default="", compare=False, repr=False)
    """The holder of the model that the test metrics beside a mean over clients describe."""
    _is_optional: bool = field(default=False, compare=False, repr=False)
    """True if the averaged metric is reported too, and may replace the mean over clients in a comparison."""
    _returned: Sequence[str] = field(default=(), compare=False, repr=False)
    """The metrics that `evaluate` returns, if only these describe the clients' own models."""

    @classmethod
    def of(cls, record: Mapping[str, Any]) -> Score:
        """Return the leading score that a record names under `score`; accuracy where it names none, as older ones."""
        said = record.get("score")
        if not isinstance(said, Mapping):
            return ACCURACY
        try:
            return cls(**{f"_{key}" if key in _OPTIONAL else key: value for key, value in said.items()})
        except TypeError:  # fields of a later version
            return ACCURACY

    def as_dict(self) -> dict[str, Any]:
        """Return the score as a record names it."""
        fields = asdict(self)
        optional = {key: fields.pop(f"_{key}") for key in _OPTIONAL}
        return fields | {key: value for key, value in optional.items() if value}

    def reaches(self, value: float, target: float) -> bool:
        """Return True if a value is as good as a target, or better; never for one that is not a number."""
        return value <= target if self.lower_is_better else value >= target

    def best(self, values: Iterable[float]) -> float:
        """Return the best of some values that are numbers; nan without any."""
        numbers = [value for value in values if not math.isnan(value)]
        return (min if self.lower_is_better else max)(numbers, default=math.nan)

    def worst(self, values: Sequence[float]) -> float:
        """Return the worst of some values; one that is no number is worst."""
        if any(map(math.isnan, values)):
            return math.nan
        return (max if self.lower_is_better else min)(values)

    def spread(self, values: Sequence[float]) -> dict[str, float]:
        """Return mean, standard deviation, worst value, mean of the worst decile and count of the values of nodes.

        All are nan if a value is no number. The worst decile of k values are ceil(k / 10) (Li et al. 2020, q-FFL).
        """
        count = len(values)
        ordered = sorted(values, reverse=self.lower_is_better)
        mean = sum(values) / count
        decile = ordered[: -(-count // 10)]
        return {
            "nodes_mean": mean,
            "nodes_std": math.sqrt(sum((value - mean) ** 2 for value in values) / count),
            "nodes_worst": self.worst(values),
            "nodes_worst_decile": math.nan if math.isnan(mean) else sum(decile) / len(decile),
            "nodes_scored": count,
        }

    def of_clients(self, name: str = "nodes_mean") -> Score:
        """Return the score that is the mean of this one over clients, each on its own held-out samples."""
        return replace(self, name=name, label=f"{CLIENT_MEANS[name]} {self.label}")

    def of_server(self) -> Score:
        """Return the metric of the server's model, with a label that tells it from that of the clients' models."""
        metric = self._per_model()
        return replace(metric, label=f"{SERVER} {metric.label}", _common_model=SERVER)

    def with_returned(self, names: Sequence[str]) -> Score:
        """Return the primary metric of a job in which only `evaluate`, which returns these, has the clients' models."""
        metric = self._per_model()
        label = self.label if metric.name in names else metric.of_server().label
        return replace(self, label=label, _returned=list(names))

    def _per_model(self) -> Score:
        """Return the metric of a single model, with a label that names no holder."""
        label = self.label.removeprefix(f"{SERVER} ")
        if self.name in CLIENT_MEANS:
            label = label.removeprefix(f"{CLIENT_MEANS[self.name]} ")
        return Score(self._averaged or self.name, label, self.unit, self.lower_is_better, self._directions)

    def text(self, value: float) -> str:
        """Return a value with its unit: 91.25%, or 12.31."""
        return f"{value:{self.form}}{self.unit}"

    @property
    def form(self) -> str:
        """Format of a value: two decimals of a percentage, four digits of anything else."""
        return ".2f" if self.unit == "%" else ".4g"


CLIENT_MEANS = {"nodes_mean": "client", "nodes_weighted_mean": "weighted client"}
"""The means over clients that can be the primary metric, with the start of their labels."""
ACCURACY = Score("top_1", "accuracy", "%")
ATTACK_SUCCESS = Score("attack_success_rate", "attack success rate", "%", lower_is_better=True)
REJECTED = {
    "attackers_rejected": Score("attackers_rejected", "attackers rejected", "%"),
    "honest_rejected": Score("honest_rejected", "honest nodes rejected", "%", lower_is_better=True),
}
PERPLEXITY = Score("perplexity", "perplexity", lower_is_better=True)


def perplexity(loss: float) -> float:
    """Return exp(loss) of a mean cross entropy in nats; infinite where it is beyond a float."""
    try:
        return math.exp(loss)
    except OverflowError:
        return math.inf
