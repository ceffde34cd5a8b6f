"""Long short-term memory for texts."""

import torch
from torch import Tensor, nn

from kuiper.models._shapes import PADDING, text_length


def lstm(
    shape: tuple[int, ...],
    classes: int,
    tokens: int = 0,
    per_token: bool = False,
    causal: bool = False,
    embedding: int = 8,
    width: int = 256,
    layers: int = 2,
    dropout: float = 0.0,
) -> nn.Module:
    """Embedding, LSTM layers and a dense one; the defaults are those of LEAF and McMahan et al. (2017) for Shakespeare.

    Where masked tokens are predicted, half of the `width` reads each text from its end.

    Args:
        shape: (length,) tokens of a sample.
        classes: logits of a text, or of each token.
        tokens: size of the vocabulary.
        per_token: logits (B, length, classes) in place of (B, classes), which are of the state at the end of a text.
        causal: a token sees only those before it, for a model of the next token.
        embedding: width of the embedding.
        width: of the hidden state, even.
        layers: of LSTM.
        dropout: probability, in [0, 1), between these layers.

    Raises:
        SpecError: samples that are no tokens.
    """
    text_length("lstm", shape, tokens)
    return _LSTM(classes, tokens, per_token, per_token and not causal, embedding, width, layers, dropout)


class _LSTM(nn.Module):
    def __init__(
        self, classes: int, tokens: int, per_token: bool, both_ways: bool, embedding: int, width: int, layers: int,
        dropout: float,
    ) -> None:  # fmt: skip
        super().__init__()
        self.per_token = per_token
        self.embedding = nn.Embedding(tokens, embedding)
        self.lstm = nn.LSTM(
            embedding, width // 2 if both_ways else width, layers, batch_first=True,
            dropout=dropout if layers > 1 else 0.0, bidirectional=both_ways,
        )  # fmt: skip
        self.output = nn.Linear(width, classes)

    def forward(self, tokens_bl: Tensor) -> Tensor:
        states_blw, _ = self.lstm(self.embedding(tokens_bl))
        if self.per_token:
            return self.output(states_blw)
        last_b = ((tokens_bl != PADDING).sum(1) - 1).clamp(min=0)
        return self.output(states_blw[torch.arange(len(last_b), device=last_b.device), last_b])
