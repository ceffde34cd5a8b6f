"""Find the runs before 0.9.0 whose peers were scored on their own samples, but validated on the whole set."""

from __future__ import annotations

import re
from pathlib import Path

from kuiper.results.blank_statistics import POSSIBLY_WRONG, WRONG, stored_text

_OWN_SAMPLES = r"(?m)^  (client_holdout: 0\.0*[1-9]|client_test: [mp]|fine_tune_steps: [1-9]|primary_metric:\s+nodes_)"
_FAULT = (
    "its peers were not validated in their own class proportions, which affects `validation_...` and whatever was "
    "tuned or stopped by it; submit the spec again"
)


def validated_on_all_classes(run_dir: Path) -> dict[str, str]:
    """Return the caveat of such a run by its label; {} for any other run."""
    config = stored_text(run_dir / "config.yaml")
    if "\n  keeps_frozen:" in config or "_own_models_: true" not in config or "\n  client_dataset:\n" in config:
        return {}
    is_certain = re.search(_OWN_SAMPLES, config)
    if not (is_certain or ("\n  evaluate:\n" in config and "_by_client_: true" in config)):
        return {}
    metrics = stored_text(run_dir / "ps" / "metrics.jsonl")  # The dataset may bring a validation set of its own.
    if not (re.search(r"\n  validation: 0\.0*[1-9]", config) or '"validation_' in metrics):
        return {}
    if is_certain:
        return {WRONG: _FAULT}
    return {POSSIBLY_WRONG: _FAULT} if '"nodes_set"' in metrics else {}
