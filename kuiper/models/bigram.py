"""Bigram language model."""

from torch import nn


def bigram(shape: tuple[int, ...], classes: int, tokens: int) -> nn.Module:
    """Logits of the next token by the present one: a table (tokens, classes), convex under cross entropy.

    Args:
        shape: (length,) of a text, any.
        classes: tokens to predict.
        tokens: of the vocabulary of the inputs.
    """
    return nn.Embedding(tokens, classes)
