"""Words and punctuation as numbers: a vocabulary built from the data, or a tokenizer.json of Hugging Face's."""

import importlib
import json
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import cache
from itertools import chain
from typing import Any

import numpy as np

from kuiper.errors import SpecError
from kuiper.files.records import read_json
from kuiper.files.user_paths import in_full
from kuiper.models._shapes import PADDING

UNKNOWN, MASK = 1, 2
"""Behind `PADDING`, 0, the other tokens that every vocabulary begins with: a word that it has not, a hidden word."""
SPECIAL = 3
_WORD = re.compile(r"\w+|[^\w\s]")
# Scripts without spaces between words: Thai, Lao, Myanmar, Khmer, kana and Chinese characters.
_UNSPACED = (
    "\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3005-\u3007\u3040-\u30ff\u3400-\u4dbf\u4e00-\u9fff"
    "\uf900-\ufaff\uff66-\uff9f\U00020000-\U0003ffff"
)
# A tokenizer.json may ask to truncate or pad every text to one length. Here a text can be a whole file.
_WHOLE_TEXTS = {"truncation": None, "padding": None}


class Vocabulary:
    """Words in their order, numbered behind the special tokens.

    Attributes:
        size: number of tokens, the special ones included.
    """

    def __init__(self, words: Iterable[str]) -> None:
        self.words = list(words)
        self._number = {word: number for number, word in enumerate(self.words, SPECIAL)}
        self.size = SPECIAL + len(self._number)

    @classmethod
    def of(cls, texts: Iterable[str], words: int) -> Vocabulary:
        """Return the most frequent words of some texts; of equally frequent ones the first by alphabet."""
        counts = Counter(chain.from_iterable(map(split, texts)))
        return cls(sorted(counts, key=lambda word: (-counts[word], word))[:words])

    def encode(self, text: str) -> list[int]:
        """Return the tokens of a text."""
        return [self._number.get(word, UNKNOWN) for word in split(text)]


class Tokenizer:
    """A `tokenizer.json`, read by Hugging Face's tokenizers library; its tokens are numbered behind the special ones.

    Args:
        path: of the file, or its parsed content.

    Attributes:
        size: number of tokens, the special ones included.
        definition: the tokenizer as JSON.

    Raises:
        SpecError: the library is not installed, the path is relative, or the file is no tokenizer.
    """

    def __init__(self, path: str | dict[str, Any]) -> None:
        file = "the saved tokenizer" if isinstance(path, dict) else in_full("tokenizer", path)
        try:
            library = importlib.import_module("tokenizers")
        except ImportError as error:
            raise SpecError(
                f"{file} needs the library tokenizers, which is not installed",
                "pip install tokenizers on every host, or leave the tokenizer out for a vocabulary of the data",
                key="dataset.tokenizer",
            ) from error
        try:
            self.definition = json.dumps((path if isinstance(path, dict) else read_json(file)) | _WHOLE_TEXTS)
            tokenizer = library.Tokenizer.from_str(self.definition)
            self._tokenizer = tokenizer.compile() if hasattr(tokenizer, "compile") else tokenizer  # from version 1.0
        except Exception as error:  # the library raises nothing more special
            raise SpecError(
                f"{file} cannot be read: {error}", "give a tokenizer.json", key="dataset.tokenizer"
            ) from error
        self.size = SPECIAL + 1 + max(self._tokenizer.get_vocab().values())

    def encode(self, text: str) -> list[int]:
        """Return the tokens of a text."""
        return [SPECIAL + token for token in self._tokenizer.encode(text, add_special_tokens=False).ids]


def split(text: str) -> list[str]:
    """Return the words and punctuation marks of a text, in lower case.

    Combining marks, such as the vowel signs of Hindi, are part of their word. In scripts without spaces, such as
    Chinese, each character is a word.
    """
    return (_WORD if text.isascii() else _unicode_word()).findall(text.lower())


@cache
def _unicode_word() -> re.Pattern[str]:
    characters = map(chr, chain(range(0x300, 0xFE00), range(0x10000, 0x1F000)))  # without the selectors of emoji
    marks = "".join(one for one in characters if unicodedata.category(one) in ("Mn", "Mc")) + "\u200c\u200d"
    letter, mark = rf"[^\W{_UNSPACED}]", rf"(?![\0-\u02ff])[{marks}]"  # the lookahead avoids a slow search
    return re.compile(rf"{letter}+(?:{mark}{letter}*)*|[{_UNSPACED}](?:{mark})*|\S")


def padded(texts: Sequence[Sequence[int] | np.ndarray], length: int) -> np.ndarray:
    """Return the first `length` tokens of each text as int64 (n, length), filled up with `PADDING`."""
    tokens = np.full((len(texts), length), PADDING, np.int64)
    for row, text in zip(tokens, texts, strict=True):
        row[: len(text)] = text[:length]
    return tokens
