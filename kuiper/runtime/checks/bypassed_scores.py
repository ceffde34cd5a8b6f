"""Name the scores that are computed without the user's `evaluate`."""

from collections.abc import Mapping
from typing import Any

from kuiper._base.score import ATTACK_SUCCESS
from kuiper.learner import Learner
from kuiper.record import Recorder
from kuiper.results.caveats import BYPASSED


def report_bypassed_scores(conf: Mapping[str, Any], learner: Learner, recorder: Recorder) -> None:
    """Record caveats for scores that need a prediction per sample."""
    names = [*([] if learner.batches.poisoning is None else [ATTACK_SUCCESS.name]), *learner.by_class]
    if names and conf.get("evaluate"):
        warning = (
            f"{' and '.join(names)} {'use' if names[1:] else 'uses'} the model's largest output and not `evaluate`; "
            "if your function predicts by another rule, put that rule in the model's `forward`"
        )
        recorder.log.warning("%s", warning)
        recorder.set_caveats({BYPASSED: warning})
