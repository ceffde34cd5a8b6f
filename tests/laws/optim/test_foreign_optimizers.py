"""Optimizers and schedulers with the conventions of timm either work or are refused with the reason."""

from functools import partial

import pytest
import torch
from torch.optim.lr_scheduler import ReduceLROnPlateau

from kuiper.errors import SpecError
from kuiper.optim._nested import load_snapshot, snapshot
from kuiper.optim.torch_optimizer import TorchOptimizer
from kuiper.optim.torch_schedule import torch_schedule

SLICES = {"weight": (0, torch.Size([3]))}


class Inverse:
    """Divides the learning rate by the number of the epoch or of the update."""

    def __init__(self, optimizer, in_epochs):
        self.group, self.in_epochs = optimizer.param_groups[0], in_epochs

    def step(self, epoch, metric=None):
        if self.in_epochs:
            self.group["lr"] = 0.5 / (epoch + 1)

    def step_update(self, num_updates, metric=None):
        if not self.in_epochs:
            self.group["lr"] = 0.5 / (num_updates + 1)


class WrappedPlateau(Inverse):
    def __init__(self, optimizer):
        self.inner = ReduceLROnPlateau(optimizer)


class FollowsLoss:
    def __init__(self, optimizer):
        pass

    def step(self, loss):
        pass


class Scaled(torch.optim.SGD):
    """Divides its gradients by a tensor of the parameter group, which may count the steps."""

    def __init__(self, params, increment):
        super().__init__(params, lr=1.0)
        self.increment = increment

    def step(self, closure=None):
        [group] = self.param_groups
        group["params"][0].grad /= group.setdefault("divisor", torch.tensor(2.0)).add_(self.increment)
        super().step()


class SecondOrder(torch.optim.SGD):
    is_second_order = True


@pytest.mark.parametrize(("in_epochs", "every", "divisors"), [(True, 1, [1, 2, 3, 4]), (True, 2, [1, 1, 2, 2]), (False, 1, [1, 2, 3, 4]), (False, 2, [1, 1, 3, 3])])
def test_a_scheduler_gets_the_epoch_and_the_number_of_updates(in_epochs, every, divisors):
    schedule = torch_schedule(partial(Inverse, in_epochs=in_epochs), [0.5], 4, every)
    assert [1 / schedule(step, 4) for step in range(4)] == pytest.approx(divisors)


@pytest.mark.parametrize(("make", "says"), [
    (WrappedPlateau, "needs a metric"),
    (FollowsLoss, "needs loss"),
    (lambda optimizer: (Inverse(optimizer, True), 4), "returns tuple"),
])
def test_a_scheduler_that_cannot_run_ahead_is_refused(make, says):
    with pytest.raises(SpecError, match=says):
        torch_schedule(make, [0.5], 4)


@pytest.mark.parametrize(("make", "says"), [(partial(Scaled, increment=1), "in `param_groups`"), (SecondOrder, "create_graph")])
def test_an_optimizer_that_needs_more_than_gradients_and_its_state_is_refused(make, says):
    with pytest.raises(SpecError, match=f"(?s){says}.*local_update"):
        TorchOptimizer(make, SLICES)


def test_a_constant_tensor_in_a_group_is_no_state():
    optimizer, theta = TorchOptimizer(partial(Scaled, increment=0), SLICES), torch.zeros(3)
    assert optimizer.step(theta, torch.ones(3), optimizer.init(theta))[0].tolist() == [-0.5] * 3


def test_a_scale_that_only_timms_schedulers_apply_is_reported(caplog):
    TorchOptimizer(lambda parameters: torch.optim.SGD([{"params": parameters, "lr_scale": 0.5}]), SLICES)
    assert "does not apply `lr_scale`" in caplog.text


def test_the_generator_of_an_optimizer_continues_in_the_next_local_update():
    first, second = optimizers = [torch.optim.SGD([torch.zeros(1)]) for _ in range(2)]
    for optimizer in optimizers:
        optimizer.generator = torch.Generator().manual_seed(0)
    torch.rand(3, generator=first.generator)
    load_snapshot(second, snapshot(first))
    assert torch.rand((), generator=second.generator) == torch.rand((), generator=first.generator)


class Anchored(torch.optim.Optimizer):
    """SGD with a pull towards the weights at its construction."""

    def __init__(self, params, in_state=True):
        super().__init__(params, {"lr": 0.25})
        [self.parameter] = self.param_groups[0]["params"]
        self.in_state = in_state
        (self.state[self.parameter] if in_state else vars(self))["anchor"] = self.parameter.detach().clone()

    @torch.no_grad()
    def step(self):
        anchor = self.state[self.parameter]["anchor"] if self.in_state else self.anchor
        self.parameter.sub_(self.parameter.grad + self.parameter - anchor, alpha=0.25)


@pytest.mark.parametrize("theta", [torch.tensor([2.0, 3, 4]), torch.tensor([[2.0, 3, 4], [-1, 0, 8]])])
def test_a_constructor_sees_the_weights_that_a_client_received(theta):
    optimizer = TorchOptimizer(Anchored, SLICES)
    moved, state = theta, optimizer.init(theta)
    for _ in range(2):
        moved, state = optimizer.step(moved, torch.ones_like(theta), state)
    assert torch.equal(moved, theta - 0.25 - 0.25 * 0.75)


def test_a_copy_of_the_weights_in_an_attribute_is_refused_once_it_is_stale():
    optimizer, initial = TorchOptimizer(partial(Anchored, in_state=False), SLICES), torch.ones(3)
    assert optimizer.step(initial, torch.ones(3), optimizer.init(initial))[0].tolist() == [0.75] * 3
    with pytest.raises(SpecError, match=r"(?s)copies the weights.*local_update"):
        optimizer.init(2 * initial)
