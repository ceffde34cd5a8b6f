"""Logistic regression on the words of a text, in any order."""

import torch
from torch import Tensor, nn
from torch.nn import functional

from kuiper.models._shapes import PADDING, text_length


def bag_of_words(shape: tuple[int, ...], classes: int, tokens: int = 0) -> nn.Module:
    """One linear layer over the mean one-hot vector of a text's tokens, which is never written out.

    Args:
        shape: (length,) tokens of a sample.
        classes: logits per sample.
        tokens: size of the vocabulary.

    Raises:
        SpecError: samples that are no tokens.
    """
    text_length("bag_of_words", shape, tokens)
    return _BagOfWords(classes, tokens)


class _BagOfWords(nn.Module):
    def __init__(self, classes: int, tokens: int) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.empty(tokens, classes).uniform_(-(tokens**-0.5), tokens**-0.5))
        self.bias = nn.Parameter(torch.zeros(classes))

    def forward(self, tokens_bl: Tensor) -> Tensor:
        return functional.embedding_bag(tokens_bl, self.weight, mode="mean", padding_idx=PADDING) + self.bias
