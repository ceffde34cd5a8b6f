"""Long texts as one array of tokens, and blocks of it as samples."""

from collections.abc import Iterable, Sequence

import numpy as np
import torch

from kuiper.data.cache import Entry
from kuiper.data.dataset import IGNORED
from kuiper.data.progress import Progress
from kuiper.data.source import Batch, Source, digest_of
from kuiper.data.tokens import padded
from kuiper.models._shapes import PADDING
from kuiper.models.pretrained.preprocessor import Preprocessor


def store_tokens(entry: Entry, name: str, texts: Iterable[Sequence[int]]) -> None:
    """Store the tokens of some texts for `TokenBlocks`."""
    sizes, progress = [], Progress(f"tokenizing the {name} files")
    for tokens in texts:
        entry.append(name, np.array(tokens, np.int32))
        sizes.append(len(tokens))
        progress.advance(1)
    entry.append(f"{name}-sizes", np.array(sizes, np.int64))


class TokenBlocks(Source):
    """Each text cut into blocks of `length` tokens. Its last block is padded, and padding is not a target.

    Args:
        entry, name: as given to `store_tokens`.
        shift: the target of a token is the one this many places after it.
        drop_last: drop the incomplete last block instead.

    Attributes:
        owners: (N,) int64, the number of the text that each block comes from.
    """

    independent = True

    def __init__(self, entry: Entry, name: str, length: int, shift: int = 0, drop_last: bool = False) -> None:
        self._tokens, self._sizes, self._digest = entry[name], entry[f"{name}-sizes"], entry.digest(name)
        self._length, self._shift = length, shift
        counts = (np.maximum(self._sizes - shift, 0) + (0 if drop_last else length - 1)) // length
        self._ends, self._first_blocks = np.cumsum(self._sizes), np.cumsum(counts) - counts
        self.owners = torch.repeat_interleave(torch.from_numpy(counts))

    def __len__(self) -> int:
        return len(self.owners)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        inputs, targets = (padded(self._blocks(indices, shift), self._length) for shift in (0, self._shift))
        return torch.from_numpy(inputs), torch.from_numpy(np.where(targets == PADDING, IGNORED, targets))

    def digest(self) -> str:
        return digest_of(self._digest, self._sizes, super().digest())

    def _blocks(self, indices: np.ndarray, shift: int = 0) -> list[np.ndarray]:
        texts = self.owners.numpy()[indices]
        ends = self._ends[texts]
        starts = ends - self._sizes[texts] + (indices - self._first_blocks[texts]) * self._length + shift
        return [self._tokens[start:end][: self._length] for start, end in zip(starts, ends, strict=True)]


class FramedBlocks(TokenBlocks):
    """Blocks for a pretrained model: each has its special tokens, such as [CLS] and [SEP], and no targets."""

    def __init__(
        self, entry: Entry, name: str, length: int, preprocessor: Preprocessor, drop_last: bool = False
    ) -> None:
        probe = preprocessor.tokenizer("a", return_special_tokens_mask=True)
        text = np.flatnonzero(np.equal(probe["special_tokens_mask"], 0))
        self._before, self._after = probe["input_ids"][: text[0]], probe["input_ids"][text[-1] + 1 :]
        self._width, self._padding = length, preprocessor.tokenizer.pad_token_id
        super().__init__(entry, name, length - len(self._before) - len(self._after), drop_last=drop_last)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        rows = [self._before + block.tolist() + self._after for block in self._blocks(indices)]
        attended = torch.arange(self._width) < torch.tensor([len(row) for row in rows])[:, None]
        ids = torch.from_numpy(padded(rows, self._width)).masked_fill_(~attended, self._padding)
        return {"input_ids": ids, "attention_mask": attended.long()}, None
