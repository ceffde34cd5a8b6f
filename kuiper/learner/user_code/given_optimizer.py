"""The argument `optimizer` of a `local_update`.

Each call gets a new one. If the node still holds that of an earlier call, both share the earlier parameter groups.
A scheduler of any class then acts on both, and so does the spec's schedule.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

from torch.optim import Optimizer

from kuiper.boundary.objects import Keys
from kuiper.learner.user_code.learning_rates import LearningRates
from kuiper.optim._nested import innermost, nested

_AGE, _SCALE = "_kuiper_age", "_kuiper_scale"
"""Attributes of a given optimizer: the number of calls since its own, and the schedule's last factor."""


class Keeping(NamedTuple):
    """The way in which a second trial call has treated the optimizer of the first.

    Attributes:
        lasts: True if the node still held it afterwards.
        replaced_late: the attributes in which the call replaced it only after its first step.
    """

    lasts: bool = False
    replaced_late: Collection[Keys] = ()


class GivenOptimizer:
    """The optimizer of one call.

    Args:
        held: returns the optimizers that the node holds at the moment, by path.

    Attributes:
        before_step: a hook for the steps of this optimizer and of the earlier ones.
        continued: the earlier optimizer whose groups it shares, if any.
    """

    def __init__(self, optimizer: Optimizer, held: Callable[[], dict[Keys, Optimizer]], keeping: Keeping) -> None:
        self.optimizer, self.rates = optimizer, LearningRates(optimizer)
        self.before_step: Callable[..., None] = lambda *_: None
        self.continued: Optimizer | None = None
        self._held, self._keeping = held, keeping
        self._at_first_step: dict[Keys, Optimizer] | None = None

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Connect the optimizer to the earlier ones during the call."""
        self._options = list(map(dict, self.optimizer.param_groups))
        earlier = list(dict.fromkeys(self._earlier().values()))
        self._all = [self.optimizer, *earlier]
        for each in earlier:
            vars(each)[_AGE] += 1
        oldest = max(earlier, key=lambda each: vars(each)[_AGE], default=None)
        if oldest is not None and (self._keeping.lasts or vars(oldest)[_AGE] > 1):
            self._continue(oldest)
        with ExitStack() as hooks:
            for each in self._all:
                hooks.enter_context(innermost(each).register_step_pre_hook(self._on_step))
                for part in nested(each):
                    if hasattr(part, "_optimizer_state_dict_post_hooks"):  # A wrapper may skip Optimizer.__init__.
                        hooks.enter_context(part.register_state_dict_post_hook(self._on_save))
                        hooks.enter_context(part.register_load_state_dict_pre_hook(self._on_load))
            yield
        vars(self.optimizer)[_AGE] = 0
        for each in [self.optimizer] if self.continued is None else self._all:
            vars(each)[_SCALE] = self.rates.scale

    def observed_keeping(self) -> Keeping:
        """After the call, return how it has treated the earlier optimizers."""
        remaining = self._earlier()
        return Keeping(bool(remaining), set(self._at_first_step or ()).difference(remaining))

    def _earlier(self) -> dict[Keys, Optimizer]:
        return {path: each for path, each in self._held().items() if _AGE in vars(each) and each is not self.optimizer}

    def _on_save(self, optimizer: Optimizer, saved: dict[str, Any]) -> None:
        if self.rates.scale != 1:
            saved["param_groups"][0][_SCALE] = self.rates.scale

    def _on_load(self, optimizer: Optimizer, saved: dict[str, Any]) -> dict[str, Any]:
        """Keep a loaded `state_dict()` from bringing back the scheduled rates of an earlier call."""
        groups = list(map(dict, saved["param_groups"]))
        if groups and (scale := groups[0].pop(_SCALE, 1.0)) != self.rates.scale:
            self.rates.continue_from(scale, groups)
        return saved | {"param_groups": groups}

    def _on_step(self, *arguments: Any) -> None:
        if self.continued is None and self._at_first_step is None and len(self._all) > 1:
            self._continue_unless_replaced()
        if self.continued is not None:
            self._share_groups(self.continued)  # `load_state_dict` replaces them.
            for each in self._all:
                vars(each)["_opt_called"] = True  # Torch's schedulers warn if they step first.
        self.before_step(*arguments)

    def _continue_unless_replaced(self) -> None:
        """Decide at the first step. A scheduler that each call builds anew has to start from the spec's rate."""
        self._at_first_step = self._earlier()
        lasting = [each for path, each in self._at_first_step.items() if path not in self._keeping.replaced_late]
        has_local_scheduler = "step" in vars(self.optimizer) and self.optimizer not in self._held().values()
        if lasting and not has_local_scheduler:
            self._continue(lasting[0])

    def _continue(self, earlier: Optimizer) -> None:
        """Take over the groups of an earlier optimizer, and repeat this call's changes in them."""
        self.continued, own = earlier, self.optimizer.param_groups
        self._share_groups(earlier)
        self.rates.continue_from(vars(earlier)[_SCALE], earlier.param_groups)
        for shared, group, before in zip(earlier.param_groups, own, self._options, strict=False):
            shared.update({key: value for key, value in group.items() if value is not before.get(key)})
        if len(own) > len(self._options):
            earlier.param_groups[len(self._options) :] = own[len(self._options) :]

    def _share_groups(self, source: Optimizer) -> None:
        for optimizer in self._all:
            for each, original in zip(nested(optimizer), nested(source), strict=False):
                vars(each)["param_groups"] = original.param_groups
