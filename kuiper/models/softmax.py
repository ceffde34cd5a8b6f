"""Multinomial logistic regression."""

import math

from torch import nn


def softmax(shape: tuple[int, ...], classes: int) -> nn.Module:
    """One linear layer over the flattened sample; convex under cross-entropy. 7,850 parameters on MNIST.

    Args:
        shape: of one sample, any.
        classes: logits per sample.
    """
    return nn.Sequential(nn.Flatten(), nn.Linear(math.prod(shape), classes))
