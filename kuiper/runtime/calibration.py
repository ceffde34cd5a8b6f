"""Measure the costs that the virtual clock charges, on this machine's CPU."""

import time
from collections.abc import Callable

import numpy as np
import torch
from torch import Tensor

from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.synchronous import AllReduce
from kuiper.compression import Compressor, ErrorFeedback
from kuiper.compression.feedback import Residual
from kuiper.compression.mean import mean_in_pieces
from kuiper.compression.power_sgd_all_reduce import PowerIteration
from kuiper.learner import Learner
from kuiper.optim.in_place import step_in_place

_MIN_CALLS, _MIN_SECONDS = 3, 0.1
_NODE = np.arange(1)


def forward_ms(learner: Learner, nodes: np.ndarray, repeat_slow: bool = True) -> float:
    """Return the milliseconds per sample of a forward pass, as device profiles count: a third of a training step."""
    seconds = _fastest(lambda step: learner.rehearse(learner.model.theta, nodes, step), repeat_slow)
    seconds /= learner.model.step.facts.compute_factor or 1.0  # The clock multiplies by it.
    return 1000 * seconds / (3 * len(nodes) * learner.trial_batches * learner.batch_size)


def optimizer_ms(algorithm: Algorithm) -> float:
    """Return the optimizer's step in the unit of `forward_ms`: a third of its milliseconds per sample of a batch."""
    job = algorithm.job
    if job.learner.model.step.facts.gives_update:  # the user's `local_update` includes it
        return 0.0
    theta, state = job.theta.clone(), job.optimizer.init(job.theta)
    gradient = job.learner.rehearse(theta, _NODE)[0]
    seconds = _fastest(lambda step: step_in_place(job.optimizer, job.theta, gradient, state, 1.0, out=theta))
    return 1000 * seconds / (3 * job.learner.batch_size * (job.learner.model.step.facts.compute_factor or 1.0))


def coding_ns(algorithm: Algorithm) -> dict[str, float]:
    """Return the nanoseconds per value that a job's compressor needs to `encode` and to `decode`; {} without one.

    Both are timed on a real gradient and in the way that the algorithm uses. Encoding includes error feedback.
    """
    job = algorithm.job
    if job.compressor is None:
        return {}
    gradient = job.learner.rehearse(job.theta, _NODE)
    if isinstance(algorithm, AllReduce) and algorithm._power:
        seconds = _power_sgd(algorithm._power, gradient, job.compressor.error_feedback)
    elif isinstance(algorithm, AllReduce) and algorithm._compresses_in_place:
        seconds = _in_pieces(job.compressor, gradient)
    else:
        seconds = _whole(job.compressor, gradient, ErrorFeedback(algorithm.errors(1), _NODE))
    return {key: 1e9 * each / gradient.shape[1] for key, each in zip(("encode", "decode"), seconds, strict=True)}


def _whole(compressor: Compressor, gradient: Tensor, feedback: ErrorFeedback) -> tuple[float, float]:
    width, data = gradient.shape[1], compressor.encode(gradient, _NODE, 1)

    def encode(step: int) -> None:
        rows = feedback.corrected(_NODE, gradient)
        sent = compressor.encode(rows, _NODE, step)
        feedback.keep(_NODE, rows, lambda: compressor.decode(sent, _NODE, step, width))

    return _fastest(encode), _fastest(lambda step: compressor.decode(data, _NODE, step, width))


def _in_pieces(compressor: Compressor, gradient: Tensor) -> tuple[float, float]:
    width, error = gradient.shape[1], torch.zeros_like(gradient)
    data, senders = compressor.encode(gradient, _NODE, 1).repeat(2, 1), _NODE.repeat(2)

    def encode(step: int) -> None:
        compressor.encode(error.add_(gradient) if compressor.error_feedback else gradient, _NODE, step)
        if compressor.error_feedback:
            Residual(error[0]).subtract(0, gradient[0])

    mean = _fastest(lambda step: mean_in_pieces(compressor, data, senders, step, width, _discard, {}))
    return _fastest(encode), mean / len(senders)


def _power_sgd(power: PowerIteration, gradient: Tensor, keep_errors: bool) -> tuple[float, float]:
    error, (p, q) = torch.zeros_like(gradient), map(torch.zeros, power.widths)

    def encode(step: int) -> None:
        rows = error.add_(gradient) if keep_errors else gradient
        p.copy_(power.first_message(rows, q)[0])
        q.copy_(power.second_message(rows, p, keep_errors)[0])

    return _fastest(encode), _fastest(lambda step: power.deliver(p, q, _discard))


def _discard(offset: int, values: Tensor) -> None:
    pass


def _fastest(call: Callable[[int], object], repeat_slow: bool = True) -> float:
    """Return the CPU seconds per thread of the fastest of some calls, since others may use the machine too."""
    calls: list[float] = []
    while (repeat_slow and len(calls) < _MIN_CALLS) or sum(calls) < _MIN_SECONDS:
        before = time.process_time()
        call(1 + len(calls))
        calls.append(time.process_time() - before)
    return min(calls) / torch.get_num_threads()
