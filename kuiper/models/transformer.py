"""A small transformer for texts.

Letters: b texts, l tokens of a text, w width.
"""

import torch
from torch import Tensor, nn
from torch.nn import functional

from kuiper.errors import SpecError
from kuiper.models._shapes import PADDING, text_length


def transformer(
    shape: tuple[int, ...],
    classes: int,
    tokens: int = 0,
    per_token: bool = False,
    causal: bool = False,
    width: int = 128,
    layers: int = 2,
    heads: int = 4,
    embedding: int | None = None,
    shared: bool = False,
    dropout: float = 0.1,
) -> nn.Module:
    """Transformer with normalisation before each part (Vaswani et al. 2017, Xiong et al. 2020) and learnt positions.

    The output layer of a language model has the weights of the embedding. `shared` and an `embedding` narrower than
    `width` are ALBERT's savings (Lan et al. 2020).

    Args:
        shape: (length,) tokens of a sample.
        classes: logits of a text, or of each token.
        tokens: size of the vocabulary.
        per_token: logits (b, l, classes) in place of (b, classes), which are of the mean over a text.
        causal: a token sees only those before it, for a model of the next token.
        width: of the hidden layers, a multiple of `heads`.
        embedding: width of the embedding; None for `width`.
        shared: all layers have the same weights.
        dropout: probability, in [0, 1), after the embedding and each part of a layer.

    Raises:
        SpecError: samples that are no tokens; a width that is no multiple of `heads`.
    """
    length = text_length("transformer", shape, tokens)
    if width % heads:
        raise SpecError(
            f"{width} is no multiple of {heads} heads", f"write {width // heads * heads + heads}", key="model.width"
        )
    return _Transformer(
        length, classes, tokens, per_token, causal, width, layers, heads, embedding or width, shared, dropout
    )


class _Transformer(nn.Module):
    def __init__(
        self, length: int, classes: int, tokens: int, per_token: bool, causal: bool, width: int, layers: int,
        heads: int, embedding: int, shared: bool, dropout: float,
    ) -> None:  # fmt: skip
        super().__init__()
        self.per_token, self.causal, self.repeats = per_token, causal, layers if shared else 1
        self.embedding = nn.Embedding(tokens, embedding)
        self.positions = nn.Parameter(torch.empty(length, embedding))
        for weight in (self.embedding.weight, self.positions):
            nn.init.normal_(weight, std=0.02)
        self.widen = nn.Linear(embedding, width) if embedding != width else nn.Identity()
        self.dropout = nn.Dropout(dropout)
        self.layers = nn.ModuleList(_Layer(width, heads, causal, dropout) for _ in range(1 if shared else layers))
        self.norm = nn.LayerNorm(width)
        tied = per_token and classes == tokens
        self.output = nn.Linear(width, embedding if tied else classes)
        self.bias = nn.Parameter(torch.zeros(classes)) if tied else None

    def forward(self, tokens_bl: Tensor) -> Tensor:
        # The first token is always seen: attention to nothing, in an empty text, has no value.
        seen_bl = (tokens_bl != PADDING) | (torch.arange(tokens_bl.shape[-1], device=tokens_bl.device) == 0)
        x_blw = self.dropout(self.widen(self.embedding(tokens_bl) + self.positions))
        for _ in range(self.repeats):
            for layer in self.layers:
                x_blw = layer(x_blw, seen_bl)
        x_blw = self.norm(x_blw)
        if not self.per_token:
            seen_bl1 = seen_bl[..., None].to(x_blw.dtype)
            return self.output((x_blw * seen_bl1).sum(1) / seen_bl1.sum(1))
        if self.bias is None:
            return self.output(x_blw)
        return functional.linear(self.output(x_blw), self.embedding.weight, self.bias)


class _Layer(nn.Module):
    """Attention, then two dense layers; each is added to its input."""

    def __init__(self, width: int, heads: int, causal: bool, dropout: float) -> None:
        super().__init__()
        self.heads, self.causal = heads, causal
        self.norm_1, self.norm_2 = nn.LayerNorm(width), nn.LayerNorm(width)
        self.project, self.join = nn.Linear(width, 3 * width), nn.Linear(width, width)
        self.dense = nn.Sequential(nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width))
        self.dropout = nn.Dropout(dropout)

    def forward(self, x_blw: Tensor, seen_bl: Tensor) -> Tensor:
        query, key, value = (
            part.unflatten(-1, (self.heads, -1)).transpose(1, 2)
            for part in self.project(self.norm_1(x_blw)).chunk(3, -1)
        )
        # Padding comes last: who sees only what is before sees none of it.
        mask = None if self.causal else seen_bl[:, None, None, :]
        attended = functional.scaled_dot_product_attention(query, key, value, attn_mask=mask, is_causal=self.causal)
        x_blw = x_blw + self.dropout(self.join(attended.transpose(1, 2).flatten(2)))
        return x_blw + self.dropout(self.dense(self.norm_2(x_blw)))
