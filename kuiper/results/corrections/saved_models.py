"""Detectors for runs whose scores are right, but whose saved model is not the one that these describe.

They read the saved files, because a fork keeps the marker of its parent but saves its model with newer code.
"""

import json
import re
from contextlib import suppress

from kuiper._base.score import CLIENT_MEANS, Score
from kuiper.results.corrections.detectors import NO, Affected, yes_if
from kuiper.results.corrections.stored_run import StoredRun

_IN_ADAPTER = re.compile(r"lora_|modules_to_save|^classifier\.")
"""Matches the names of the tensors that releases up to 0.10.0 saved of a model with `lora`."""


def lacks_base_tensors(run: StoredRun) -> Affected:
    if run.choice("model").get("lora") is None or not run.mentions("kuiper.models.pretrained"):
        return NO
    if all(map(_IN_ADAPTER.search, run.conf.get("running_buffers") or ())):
        return NO
    saved = run.saved_tensors("")
    return yes_if(saved and all(map(_IN_ADAPTER.search, saved)))


def chosen_by_other_metric(run: StoredRun) -> Affected:
    if run.conf.get("save_model") != "best":
        return NO
    with suppress(LookupError, TypeError, ValueError):
        about, evaluations = json.loads(run.text("ps/model.json")), list(run.events("evaluation"))
        primary = Score.of(evaluations[0])
        if primary.name in CLIENT_MEANS and not about["by"].startswith(("validation_", "nodes_")):
            values = {each["step"]: each[primary.name] for each in evaluations if each[primary.name] is not None}
            return yes_if(values.get(about["step"]) != primary.best(values.values()))
    return NO
