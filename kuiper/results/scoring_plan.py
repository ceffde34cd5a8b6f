"""The scoring plan of a job: which model is scored on which samples. `kuiper.config.scoring` makes it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any

from kuiper._base.score import CLIENTS, PEERS, SERVER, Score

PRIVATE, FINE_TUNED, EVALUATED, SENT = "private", "fine_tuned", "evaluated", "sent"
"""Sources of own models: tensors that the algorithm keeps, fine-tuning, the user's `evaluate`, or `server_message`."""
DECLARED = "declared"
"""The source of own models in a job with a `personal_model`."""
COMMON, OWN, HELD_OUT, MATCHED, TRAINING = "common", "own", "held_out", "matched", "training"
"""Kinds of samples."""

_MODELS = {SERVER: "the server's model", PEERS: "each peer's model", CLIENTS: "each client's own model"}
_TEST_SAMPLES = {
    OWN: "test set",
    HELD_OUT: "held-out samples",
    MATCHED: "test samples, matched by class",
    TRAINING: "training set",
}
_VALIDATION_SAMPLES = {COMMON: "the whole validation set", OWN: "its own samples", MATCHED: "samples matched by class"}


@dataclass(frozen=True)
class ScoringPlan:
    """Which model is scored on which samples. The default is one model for all, on the common test set.

    Attributes:
        own_models: the source of the clients' own models; "" if they have none.
        common_model: the model that the test metrics, such as `top_1` and `loss`, describe.
        client_samples: the samples on which a single client is scored, if `scores_clients`.
        scores_clients: True if the metrics `nodes_...` are recorded.
        client_mean: the mean over clients that is the primary metric; "" if a test metric is.
        is_required: True if the spec needs that mean, so that clients must have samples to be scored on.
        server_metric: a number from `server_update` that is the primary metric in place of these; or "".
        has_common_set: False if the test metrics are means over the clients' data.
        at_clients: True if each federated client is scored in its own process.
        only_evaluate: True if the own models exist only within `evaluate`, so that no other metric describes them.
        validation: the samples that a model is validated on; "" without a validation set.
        lacks_owners: True if natural clients have own models, but the data names no owners of validation samples.
        reason: why this model leads, or the setting that scores the other one.
    """

    own_models: str = ""
    common_model: str = SERVER
    client_samples: str = TRAINING
    scores_clients: bool = False
    client_mean: str = ""
    is_required: bool = False
    server_metric: str = ""
    has_common_set: bool = True
    at_clients: bool = False
    validation: str = ""
    lacks_owners: bool = False
    reason: str = ""
    only_evaluate: bool = False

    @classmethod
    def recorded(cls, event: Mapping[str, Any]) -> ScoringPlan | None:
        """Return the plan in a `start` event. Runs before 0.10.0 have none."""
        if not (stored := event.get("scoring")):
            return None
        return cls(**{each.name: stored[each.name] for each in fields(cls) if each.name in stored})

    @property
    def tests_backdoor_at_clients(self) -> bool:
        """True if attack success is a mean over the clients' own models and samples, like the primary metric."""
        return bool(self.client_mean and self.own_models and self.common_model == SERVER and not self.only_evaluate)

    def primary(self, metric: Score) -> Score:
        """Return the primary metric with its label, given that of the task."""
        if not self.client_mean:
            return metric.of_server() if self.own_models and self.common_model == SERVER else metric
        return replace(
            metric.of_clients(self.client_mean),
            _averaged=metric.name,
            _common_model=self.common_model if self.has_common_set or self.common_model == SERVER else "",
            _is_optional=self.own_models == SENT or not self.is_required,
        )

    def caveat(self, returned: Sequence[str], others: Sequence[str]) -> str:
        """Return the caveat under `only_evaluate`, given the deciding metrics that `evaluate` does not return."""
        if not others:
            return ""
        model = "the peers' shared models" if self.common_model == PEERS else _MODELS[SERVER]
        return (
            f"evaluate returns only {', '.join(returned)}, so the scores of {', '.join(dict.fromkeys(others))} are "
            f"those of {model}; load each client's own model in a `personal_model`"
        )

    def describe(self, metric: Score) -> str:
        """Return the plan in one line, such as "client accuracy: each client's own model on its own test set"."""
        if self.server_metric:
            return f"{self.server_metric}: as server_update returns it"
        model, samples = _MODELS[self.common_model], "the common test set"
        if self.client_mean and self.own_models and self.common_model == SERVER:
            model = _MODELS[CLIENTS]
        if self.client_mean or not self.has_common_set:
            is_own = model == _MODELS[CLIENTS] or (self.client_mean and self.common_model == PEERS)
            owner = "its own" if is_own else "each client's"
            samples = f"{owner} {_TEST_SAMPLES[self.client_samples]}"
        validation = f", validated on {_VALIDATION_SAMPLES[self.validation]}" if self.validation else ""
        reason = f"; {self.reason}" if self.reason else ""
        return f"{self.primary(metric).label}: {model} on {samples}{validation}{reason}"


NO_OWNERS_FACT = (
    "the validation samples belong to no client, so they may favour other values than each client's own data would"
)
NO_OWNERS_ADVICE = "hold them out with `validation: 0.1`, or return one validation set per client from `dataset`"
NO_OWNERS = f"{NO_OWNERS_FACT}; {NO_OWNERS_ADVICE}"
"""The warning of everything that selects by validation in a plan that `lacks_owners`."""
