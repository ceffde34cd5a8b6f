"""One of the user's functions on the server, with the objects that it owns."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property, partial
from typing import Any

import torch
from torch import Tensor, nn

from kuiper import random
from kuiper._base.score.undefined import warn_once
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.functions import EXCHANGE, ON_SERVER, in_exchange
from kuiper.boundary.objects import Change, Objects
from kuiper.boundary.sandbox import sparing_created
from kuiper.boundary.seeding import seeded
from kuiper.learner.user_code.global_model import frozen_copy


class ServerFunction:
    """The function for a key of `ON_SERVER`. It is built on first use, since its arguments may be data sets.

    Attributes:
        own: begins to track the objects of the function once it is built.
    """

    def __init__(self, key: str, build: Callable[[], partial[Any]], seed: int) -> None:
        self.key, self._build, self._seed = key, build, seed
        self.own: Callable[[UserFunction], Any] = UserFunction.own

    def _new_function(self) -> UserFunction:
        with seeded(int(random.keys(self._seed, f"arguments of {self.key}"))):
            target = self._build()
        signature = ON_SERVER[self.key]
        names, passed = signature.if_placeholder, len(signature.positional)
        return UserFunction(self.key, target, signature.offered, self._seed, if_placeholder=names, passed=passed)

    @cached_property
    def _built(self) -> UserFunction:
        return self._new_function()

    @cached_property
    def function(self) -> UserFunction:
        """The function with its objects tracked. `takes` does not use it, because `own` may be set later."""
        self.own(self._built)
        return self._built

    @cached_property
    def takes(self) -> frozenset[str]:
        """The optional arguments that the function gets."""
        return self._built.takes

    @property
    def left_out(self) -> list[str]:
        """The optional arguments that the function has its own value for."""
        return self._built.left_out

    @property
    def state(self) -> dict[str, Tensor]:
        """The changes to its instance and its arguments, for a checkpoint."""
        return self.function.state

    @state.setter
    def state(self, stored: dict[str, Tensor]) -> None:
        self.function.state = stored

    def __call__(self, *args: Any, instead: UserFunction | None = None, **offered: Any) -> Any:
        """Call the function, or a copy `instead`, with gradients on. Its random draws are keyed by round and client."""
        function = instead or self.function
        client = offered["client"] if "client" in function.takes else 0
        draws = int(random.keys(self._seed, in_exchange(self.key, offered.get(EXCHANGE, 1)), client, offered["step"]))
        with torch.enable_grad():
            return function.call_seeded(draws, *args, **offered)

    def first_message(self, module: nn.Module) -> Any:
        """Return what client 0 gets in the first round, from the untrained module and from objects of its own."""
        function, scratch = self._new_function(), frozen_copy(module)
        self.takes = function.takes
        for parameter, original in zip(scratch.parameters(), module.parameters(), strict=True):
            parameter.requires_grad_(original.requires_grad)
        return self.message(scratch, instead=function, client=0, step=1, exchange=1, state={}, send={})

    def message(self, module: nn.Module, **offered: Any) -> Any:
        """Call a `server_message`. One that takes `send` need not return anything."""
        result = self(module, **offered)
        return {} if result is None and "send" in self.takes else result

    @contextmanager
    def undoing(self, of_module: Objects) -> Iterator[None]:
        """Undo what the calls in a block do to the instance and the arguments, apart from the objects of a module."""
        with sparing_created([Change((self.key,), None, self.function.function)], of_module) as (_, lasting):
            yield
        for name in lasting:
            warn_once(
                self, name, f"a call for a score changes {name}, which kuiper cannot undo; create it in each call"
            )
