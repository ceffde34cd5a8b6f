"""Segmentation leaves out the pixels that the user's loss ignores. The model is perfect on all others."""

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset

from kuiper.errors import KuiperError
from kuiper.tasks.custom import Custom
from kuiper.tasks.segmentation import Segmentation
from tests.support.jobs import events
from tests.support.simulating import simulate


def data(void):
    """Three classes that the inputs reveal. The first of each mask's four rows is unlabelled."""
    y = torch.randint(0, 3, (40, 4, 4))
    x = F.one_hot(y, 3).permute(0, 3, 1, 2).float()
    y[:, 0] = void
    return TensorDataset(x[:30], y[:30]), TensorDataset(x[30:], y[30:])


def perfect():
    layer = nn.Conv2d(3, 4, 1, bias=False)
    layer.weight.data = 5 * torch.eye(4, 3)[..., None, None]
    return layer


def hidden(outputs, targets, void):
    return F.cross_entropy(outputs, targets, ignore_index=void)


class Masked(nn.Module):
    def __init__(self, void):
        super().__init__()
        self.ignore_index = void

    def forward(self, outputs, targets):
        counted = targets != self.ignore_index
        return -(outputs.softmax(1).gather(1, (targets * counted)[:, None])[:, 0] * counted).mean()


def step(model, batch, void):
    return hidden(model(batch[0]), batch[1], void)


def backward_step(model, batch, void):
    (loss := step(model, batch, void)).backward()
    return loss.detach()


def update(model, batches, optimizer, void):
    for batch in batches:
        optimizer.zero_grad()
        step(model, batch, void).backward()
        optimizer.step()


class ChannelDice(Masked):
    def forward(self, outputs, targets):
        pairs = [(outputs.softmax(1)[:, c], targets == c) for c in range(4) if c != self.ignore_index]
        return sum(1 - 2 * (p * y).sum() / (p.sum() + y.sum()) for p, y in pairs)


class Wrapper(nn.Module):
    def __init__(self, void):
        super().__init__()
        self.inner, self.seen = Masked(void), []

    def forward(self, outputs, targets):
        self.seen.append(targets)
        return self.inner(outputs, targets)


class SigmoidChannels(Masked):
    def forward(self, outputs, targets):
        return sum(F.binary_cross_entropy_with_logits(outputs[:, c], (targets == c).float()) for c in range(4) if c != self.ignore_index)


class Dice(Masked):
    def forward(self, outputs, targets):
        counted = (targets != self.ignore_index)[:, None]
        p, y = outputs.softmax(1) * counted, F.one_hot(targets * counted[:, 0], 4).movedim(-1, 1) * counted
        return (1 - 2 * (p * y).sum((0, 2, 3)) / (p + y).sum((0, 2, 3))).mean()


class MaskedFocal(Masked):
    """Its cross entropy has no `ignore_index`."""

    def forward(self, outputs, targets):
        counted = targets != self.ignore_index
        losses = F.cross_entropy(outputs, targets * counted, reduction="none")[counted]
        return ((1 - (-losses).exp()) * losses).mean()


class Sum(nn.Module):
    """Adds modules of this file, and a cross entropy for each number, which is its `ignore_index`."""

    def __init__(self, terms, void):
        super().__init__()
        self.modules_ = nn.ModuleList(globals()[each](void) for each in terms if isinstance(each, str))
        self.indices = [each for each in terms if isinstance(each, int)]

    def forward(self, outputs, targets):
        return sum(each(outputs, targets) for each in self.modules_) + sum(hidden(outputs, targets, each) for each in self.indices)


def sum_step(model, batch, terms, void):
    return Sum(terms, void).forward(model(batch[0]), batch[1])  # Only its terms are called as modules.


def sum_update(model, batches, optimizer, local_data, terms, void):
    for batch in DataLoader(local_data, 5, shuffle=True):
        optimizer.zero_grad()
        sum_step(model, batch, terms, void).backward()
        optimizer.step()


def own(name, **arguments):
    return {"_target_": f"{__name__}.{name}", **arguments}


def cross_entropy(index):
    return {"loss": {"_target_": "torch.nn.CrossEntropyLoss", "ignore_index": index}}


def run(folder, void, conf):
    base = {"algorithm": "parameter_server", "num_workers": 2, "steps": 2, "batch_size": 4, "dataset": own("data", void=void),
            "model": own("perfect"), "task": "segmentation", "self_check": True}
    return simulate(folder, base | conf, allow=[__name__])


LOSSES = {
    "module": cross_entropy,
    "function": lambda void: {"loss": own("hidden", void=void)},
    "attribute": lambda void: {"loss": own("Masked", void=void)},
    "train_step": lambda void: {"train_step": own("step", void=void)},
    "local_update": lambda void: {"local_update": own("update", void=void), "steps": None, "rounds": 2,
                                  "algorithm": {"fedavg": {"clients_per_round": 2, "local_steps": 2}}},
    "backward": lambda void: {"train_step": own("backward_step", void=void)},
}


@pytest.mark.parametrize("void", [3, 255])
@pytest.mark.parametrize("loss", LOSSES)
def test_a_perfect_model_scores_100(tmp_path, caplog, loss, void):
    scores = events(run(tmp_path, void, LOSSES[loss](void)), "evaluation")
    assert {(each["mean_iou"], each["top_1"]) for each in scores} == {(100, 100)}
    assert not [each for each in caplog.records if each.levelname == "WARNING"]


def test_a_dice_loss_that_skips_a_channel_keeps_its_pixels(tmp_path):
    assert events(run(tmp_path, 3, {"loss": own("ChannelDice", void=3)}), "evaluation")[0]["top_1"] == 75


@pytest.mark.parametrize("key, name", [("loss", "Sum"), ("train_step", "sum_step"), ("local_update", "sum_update")])
@pytest.mark.parametrize("terms, void, accuracy", [
    (["Dice"], 3, 100), (["Dice"], 255, 100), (["MaskedFocal"], 3, 100), (["Dice", "MaskedFocal"], 3, 100), (["ChannelDice", 3], 3, 100),
    (["ChannelDice"], 3, 75), (["Dice", -100], 3, 75), (["Dice", "SigmoidChannels"], 3, 75), ([3, -100], 3, 75),
], ids=str)
def test_the_same_terms_ignore_the_same_pixels_wherever_they_are_computed(tmp_path, key, name, terms, void, accuracy):
    """A quarter of the pixels are unlabelled, and the model never predicts that label."""
    conf = LOSSES["local_update"](void) if key == "local_update" else {}
    run_dir = run(tmp_path, void, conf | {key: own(name, terms=terms, void=void)})
    assert {each["top_1"] for each in events(run_dir, "evaluation")} == {accuracy}


def top_1(loss, void):
    task, (x, y) = Custom(loss, Segmentation()), data(void)[1].tensors
    return task.scores(task.sums(perfect()(x), y))["top_1"]


@pytest.mark.parametrize("void", [3, 255])
def test_a_wrapped_loss_is_followed_and_sees_only_real_targets(void):
    assert top_1(loss := Wrapper(void), void) == 100
    assert len(loss.seen) == 1


def test_a_sigmoid_loss_that_skips_the_last_channel_keeps_its_pixels():
    assert top_1(SigmoidChannels(3), 3) == 75


def test_a_loss_that_cannot_be_copied_still_runs():
    loss = Wrapper(3)
    loss.inner, loss.library = nn.CrossEntropyLoss(ignore_index=3), torch
    assert top_1(loss, 3) == 100


def test_a_predicted_ignored_class_is_no_term_of_the_mean():
    task, predicted = Segmentation(ignore_index=0), F.one_hot(torch.tensor([[1, 0, 1, 2]])).mT.float()
    assert task.scores(task.sums(predicted, torch.tensor([[0, 1, 1, 2]])))["mean_iou"] == (50 + 100) / 2


def test_the_tasks_own_index_takes_precedence(tmp_path):
    run_dir = run(tmp_path, 3, cross_entropy(3) | {"task": {"segmentation": {"ignore_index": 255}}})
    assert events(run_dir, "evaluation")[-1]["top_1"] == 75


def test_a_target_beyond_the_classes_names_ignore_index(tmp_path):
    with pytest.raises(KuiperError, match="(?s)target 255.*4 classes.*ignore_index: 255"):
        run(tmp_path, 255, {})
