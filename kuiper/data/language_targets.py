"""Targets for language models, made from each batch of tokens."""

import numpy as np
import torch

from kuiper.data.dataset import IGNORED
from kuiper.data.masking import hide
from kuiper.data.source import Batch, Source, digest_of
from kuiper.data.tokens import MASK
from kuiper.errors import SpecError
from kuiper.models._shapes import PADDING
from kuiper.models.pretrained.preprocessor import Preprocessor


class LanguageTargets(Source):
    """Adds next-token or masked-token targets to a source of tokens.

    Args:
        tokens: its inputs are ids (b, length) padded with `PADDING`, or a pretrained tokenizer's dict.
        masked: probability that a token is masked; 0 predicts the next token instead.
        vocabulary: number of tokens.
        seed: of the job.
        fixed: mask the same tokens of a sample in every batch, as a test set needs.
        preprocessor: of the pretrained model that the tokens are for.

    Raises:
        SpecError: tokens are to be masked, and the tokenizer has no mask token.
    """

    def __init__(
        self, tokens: Source, masked: float, vocabulary: int, seed: int, fixed: bool, preprocessor: Preprocessor | None
    ) -> None:
        self._tokens, self._masked, self._vocabulary, self._seed, self._fixed = tokens, masked, vocabulary, seed, fixed
        self._mask, self._special = MASK, torch.tensor([PADDING])
        if preprocessor is not None and masked:
            tokenizer = preprocessor.tokenizer
            if tokenizer.mask_token_id is None:
                raise SpecError(
                    f"is masked, and {preprocessor.checkpoint.name} has no mask token",
                    "set `predict: next` in the dataset",
                    key="dataset.predict",
                )
            self._mask, self._vocabulary = tokenizer.mask_token_id, min(vocabulary, len(tokenizer))
            self._special = torch.tensor(tokenizer.all_special_ids)

    def __len__(self) -> int:
        return len(self._tokens)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        inputs, _ = self._tokens.take(indices)
        nested = isinstance(inputs, dict)
        ids = inputs["input_ids"] if nested else inputs
        targets = ids.masked_fill(inputs["attention_mask"] == 0 if nested else ids == PADDING, IGNORED)
        if not self._masked:
            return inputs, torch.nn.functional.pad(targets[:, 1:], (0, 1), value=IGNORED)
        targets.masked_fill_(torch.isin(ids, self._special), IGNORED)
        step = 0 if self._fixed else key
        ids, targets = hide(ids, targets, self._masked, self._vocabulary, self._seed, 0, step, indices, self._mask)
        return inputs | {"input_ids": ids} if nested else ids, targets

    def digest(self) -> str:
        return digest_of(self._tokens.digest(), self._masked)
