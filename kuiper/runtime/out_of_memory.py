"""The settings that help when a GPU runs out of memory, by the phase in which that happens."""

import sys
import traceback

_TRAINING = (
    "in training: lower `batch_size` (`grad_accumulation` keeps the samples per step), or write `precision: bfloat16` "
    "or `engine: sequential`; if clients keep state, lower `client_state_memory`"
)
_EVALUATION = "in an evaluation: lower `eval_batch_size`, or the batch size of a loader in your own `evaluate`"
_STATES = "for the state of clients: lower `client_state_memory`, so that more of it goes to disk"
_UPDATES = (
    "for the updates of the nodes: lower `num_workers` or `algorithm.clients_per_round`, or give the server its own "
    "GPU; `aggregator: average` needs the least"
)
_REMEDIES = {
    "kuiper.data.dataset": "for the dataset: write `sample_device: cpu`, which keeps it in the host's memory",
    "kuiper.learner.evaluation": _EVALUATION,
    "kuiper.learner.engines": _TRAINING,
    "kuiper.learner.node_states": _STATES,
    "kuiper.algorithms.client_states": _STATES,
    "kuiper.runtime.build.model": "while trying the model: lower `batch_size`, or choose a smaller `model`",
    "kuiper.runtime.checks.plain_loop": "in the self-check: lower `batch_size`, or write `self_check: false`",
    "kuiper.runtime.checks.score_check": "in the self-check: write `self_check: false`",
    "kuiper.learner.learner": _UPDATES,
    "kuiper.algorithms": _UPDATES,
}
"""By module or package. The innermost frame in one of these decides, and then the first entry that matches it."""
_OTHERWISE = "`kuiper plan SPEC --measure` shows what the job needs, and `nvidia-smi` what else uses the card"


def gpu_memory_remedy(error: BaseException | None) -> str:
    """Return the remedy if a GPU had no memory left; "" for any other exception."""
    if error is None or not isinstance(error, getattr(sys.modules.get("torch"), "OutOfMemoryError", ())):
        return ""
    modules = [f"{frame.f_globals.get('__name__')}." for frame, _ in traceback.walk_tb(error.__traceback__)]
    for module in reversed(modules):
        for name, remedy in _REMEDIES.items():
            if module.startswith(f"{name}."):
                return f"the GPU has no memory left {remedy}. {_OTHERWISE}"
    return _OTHERWISE
