"""Detects a run whose trainable parameters never change."""

from collections.abc import Iterable, Mapping
from typing import Any

from kuiper.results.caveats import UNCHANGED, Caveats


class WeightChanges:
    """Compares the models of each evaluation with those of step 0, until one differs.

    Attributes:
        state: for checkpoints. It is empty once a model has changed, and if the initial models are unknown.
    """

    def __init__(self, conf: Mapping[str, Any]) -> None:
        self._functions = [key for key in ("local_update", "server_update", "peer_update") if conf.get(key)]
        self.state: dict[str, Any] = {}

    def observe(self, step: int, digests: Iterable[str]) -> None:
        """Compare the digests of one evaluation's models. After the first change, `digests` is not consumed."""
        if step == 0:
            self.state = {"initial": sorted(set(digests)), "compared": False}
        elif self.state:
            unchanged = all(digest in self.state["initial"] for digest in digests)
            self.state = self.state | {"compared": True} if unchanged else {}

    def caveats(self, ended: bool) -> Caveats:
        """Return the caveat of a run that has `ended`. Its text is empty if it does not apply."""
        if not (ended and self.state.get("compared")):
            return {UNCHANGED: ""}
        advice = "check the learning rate, and that the aggregated updates are not zero"
        if self._functions:
            advice = f"check that {' and '.join(self._functions)} changed the weights of `model`, not of a copy"
        return {UNCHANGED: f"the shared trainable parameters had their initial values at every evaluation; {advice}"}
