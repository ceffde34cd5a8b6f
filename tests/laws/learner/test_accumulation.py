"""`grad_accumulation` gives the loss and the gradient of one large batch."""

from copy import deepcopy
from functools import partial

import pytest
import torch
from torch import nn
from torch.nn import functional as F

from kuiper.learner import FlatModel
from kuiper.tasks import Classification
from kuiper.tasks.custom import Custom
from kuiper.tasks.language import Language
from kuiper.tasks.segmentation import Segmentation

WEIGHTS = torch.tensor([1.0, 9.0, 0.5])
TOKENS = torch.tensor([[0, 1, 2], [1, 1, 0], [2, -100, -100], [0, -100, -100], [-100] * 3, [-100] * 3])
LABELS = torch.tensor([0, 1, 2, -100, -100, -100])
MASKS = TOKENS.masked_fill(TOKENS < 0, 255)


def by_token(logits, targets, **options):
    return F.cross_entropy(logits.transpose(1, 2), targets, **options)


smoothed = {"weight": WEIGHTS, "label_smoothing": 0.1}
CASES = {
    "language": (Language, TOKENS, by_token),
    "segmentation": (partial(Segmentation, 255), MASKS, partial(F.cross_entropy, ignore_index=255)),
    "classification": (Classification, LABELS, F.cross_entropy),
    "class weights": (lambda: Custom(nn.CrossEntropyLoss(**smoothed), Classification()), LABELS, partial(F.cross_entropy, **smoothed)),
    "function": (lambda: Custom(partial(F.cross_entropy, ignore_index=255), Language()), MASKS, partial(by_token, ignore_index=255)),
    "sum": (lambda: Custom(nn.CrossEntropyLoss(reduction="sum"), Language()), TOKENS, lambda *both: by_token(*both, reduction="sum") / 3),
}


@pytest.mark.quick
@pytest.mark.parametrize("name", CASES)
def test_the_parts_add_up_to_the_whole_batch(name):
    make_task, targets, loss = CASES[name]
    torch.manual_seed(0)
    inputs, plain = torch.randn(*targets.shape, 4), nn.Linear(4, 3)
    found, gradients = FlatModel(deepcopy(plain), make_task(), accumulation=3).gradients(inputs, targets)
    expected = loss(plain(inputs), targets)
    torch.testing.assert_close([found, *gradients], [expected, *torch.autograd.grad(expected, list(plain.parameters()))])
