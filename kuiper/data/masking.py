"""Masked language modelling: some tokens are hidden, and only these are targets (Devlin et al. 2019).

Letters: k nodes, b samples of a batch, l tokens of a sample.
"""

import numpy as np
import torch
from torch import Tensor

from kuiper import random
from kuiper._base.memory.transfer import upload
from kuiper.data.dataset import IGNORED
from kuiper.data.source import Batch, Source, digest_of
from kuiper.data.tokens import MASK, SPECIAL

_MASKED, _REPLACED = 0.8, 0.9  # of the hidden tokens: MASK up to the first, a random word up to the second


def hide(
    inputs: Tensor,
    targets: Tensor,
    part: float,
    vocabulary: int,
    seed: int,
    node: int | np.ndarray,
    step: int,
    samples: np.ndarray | None = None,
    mask_token: int = MASK,
) -> tuple[Tensor, Tensor]:
    """Hide tokens of a batch: 80% become `MASK`, 10% a random word, and 10% stay as they are.

    Args:
        inputs: int64 (b, l) of one node, or (k, b, l) of k nodes.
        targets: of the same shape, the tokens themselves, or `IGNORED` where none can be hidden.
        part: probability of being hidden.
        vocabulary: number of tokens.
        seed: of the job.
        node: the node's id, or the k ids; a node draws the same alone and in a block.
        step: of the batch: asked again for the same step, the same are hidden.
        samples: (b,) numbers that key the draws of the samples; None for their positions in the batch.
        mask_token: the id of `MASK` in the vocabulary.

    Returns:
        inputs and targets, `IGNORED` where nothing is hidden; the arguments are left unchanged.
    """
    samples = np.arange(inputs.shape[-2]) if samples is None else samples
    counters = np.atleast_1d(node)[:, None, None], step, samples[:, None], np.arange(inputs.shape[-1])
    chance, word = (
        upload(torch.from_numpy(random.uniforms(seed, purpose, *counters)).reshape(inputs.shape), inputs.device)
        for purpose in ("hidden tokens", "random words")
    )
    hidden = (chance < part) & (targets != IGNORED)
    words = SPECIAL + (word * (vocabulary - SPECIAL)).long()
    replaced = torch.where(chance < _MASKED * part, mask_token, torch.where(chance < _REPLACED * part, words, inputs))
    return torch.where(hidden, replaced, inputs), torch.where(hidden, targets, IGNORED)


class FixedMasks(Source):
    """Tokens for evaluation: each sample always has the same ones hidden. Arguments are as for `hide`."""

    independent = True

    def __init__(self, tokens: Source, part: float, vocabulary: int, seed: int) -> None:
        self.tokens, self.settings = tokens, (part, vocabulary, seed)

    def __len__(self) -> int:
        return len(self.tokens)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        (inputs, targets), (part, vocabulary, seed) = self.tokens.take(indices), self.settings
        return hide(inputs, targets, part, vocabulary, seed, 0, 0, indices)

    def digest(self) -> str:
        return digest_of(self.tokens.digest(), *self.settings)
