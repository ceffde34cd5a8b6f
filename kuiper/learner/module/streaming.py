"""Hand over the gradient of each parameter during the backward pass, as soon as it is complete."""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial

from torch import Tensor

from kuiper._base.memory.pieces import Sink
from kuiper.errors import JobFailed
from kuiper.optim.layout import Slices, to_flat


class EarlyGradients:
    """Hooks that pass gradients to a sink and free them, so that a process never holds all of them.

    Reentrant checkpointing can add to a gradient several times. The first backward pass is therefore only observed,
    and later ones hand over those gradients that it wrote exactly once.

    Attributes:
        delivered: names of the parameters whose gradients the current backward pass has handed over.
    """

    def __init__(self, parameters: Mapping[str, Tensor], slices: Slices) -> None:
        self._parameters, self._slices = parameters, slices
        self._written_once: list[str] | None = None
        self.delivered: set[str] = set()

    @contextmanager
    def to(self, sink: Sink) -> Iterator[None]:
        """Pass the gradients that a `with` block computes to a sink, as far as that is safe."""
        writes = Counter[str]()

        def ready(name: str, parameter: Tensor) -> None:
            writes[name] += 1
            if self._written_once is not None:
                self._deliver(name, parameter, sink)

        with ExitStack() as stack:
            stack.callback(self.delivered.clear)
            for name in self._parameters if self._written_once is None else self._written_once:
                stack.enter_context(self._parameters[name].register_post_accumulate_grad_hook(partial(ready, name)))
            yield
        if self._written_once is None:
            self._written_once = [name for name, count in writes.items() if count == 1]

    def _deliver(self, name: str, parameter: Tensor, sink: Sink) -> None:
        if name in self.delivered:
            raise JobFailed(
                f"the backward pass wrote the gradient of {name} twice in this step, and once in the first",
                "pass `use_reentrant=False` to torch.utils.checkpoint",
                key="model",
            )
        if parameter.grad is not None:
            sink(self._slices[name][0], to_flat(parameter.grad.to_dense().float(), 0))
            self.delivered.add(name)
            parameter.grad = None
