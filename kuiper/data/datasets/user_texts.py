"""Texts of many users, one file for each: blocks of tokens for language models."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kuiper.data.arrays import assemble, parsed
from kuiper.data.cache import Entry
from kuiper.data.dataset import Dataset
from kuiper.data.language_targets import LanguageTargets
from kuiper.data.masking import FixedMasks
from kuiper.data.preprocessing import saved_vocabulary, vocabulary_of
from kuiper.data.readers.token_blocks import FramedBlocks, TokenBlocks, store_tokens
from kuiper.data.tokens import Tokenizer, Vocabulary
from kuiper.errors import SpecError
from kuiper.files.messages import for_key
from kuiper.files.text import read_text, visible_files
from kuiper.files.user_paths import in_full
from kuiper.models.pretrained.preprocessor import Preprocessor


def user_texts(
    seed: int,
    root: str,
    predict: str = "masked",
    masked: float = 0.15,
    length: int = 64,
    words: int = 10_000,
    tokenizer: str | None = None,
    *,
    storage: str = "memory",
    drop_last: bool = False,
    preprocessor: Preprocessor | None = None,
    _saved: Mapping[str, Any] | None = None,
) -> Dataset:
    """Texts `root/{train,test}/*`, a file for each user, as int64 (N, length) tokens for the task language.

    Oort's layout of Reddit and StackOverflow. The tokens of a file are cut into blocks; the last one is filled up with
    padding, which is no target. Each training file is a client, in the order of their names.

    Args:
        seed: of the job, which keys the hidden tokens of the test set.
        root: absolute or from `~`: processes run in folders of their own.
        predict: masked, tokens that are hidden, other ones in each batch; or next, the token that follows each.
        masked: part of the tokens that is hidden, above 0.
        length: tokens of a block.
        words: of the vocabulary, the most frequent ones of the training set.
        tokenizer: path of a `tokenizer.json`, in place of such a vocabulary; needs the library tokenizers.
        storage: auto, memory or mmap; see docs/data.md.
        drop_last: drop the incomplete last block of each file instead of padding it.
        preprocessor: of a pretrained model, whose tokenizer is then used.
        _saved: the preprocessing of the model that the job starts from, whose vocabulary is then used.

    Raises:
        SpecError: a folder has no file, a file is no text, or the tokenizer cannot be used; a path is relative.
    """
    folder = in_full("root", root)
    files = {part: _files(folder / part) for part in ("train", "test")}
    given = preprocessor or saved_vocabulary(_saved or {}) or (None if tokenizer is None else Tokenizer(tokenizer))
    if preprocessor:
        preprocessor.check_length(length)

    def tokenize(entry: Entry) -> None:
        vocabulary = given or Vocabulary.of(_texts(files["train"]), words)
        entry.values["size"] = vocabulary.size
        entry.values["preprocessing"] = {} if isinstance(vocabulary, Preprocessor) else vocabulary_of(vocabulary)
        encode = preprocessor._document if preprocessor and predict == "next" else vocabulary.encode
        for part, paths in files.items():
            store_tokens(entry, part, map(encode, _texts(paths)))

    source = given.words if isinstance(given, Vocabulary) else (given.definition, given.size) if given else words
    ending = (predict, preprocessor.tokenizer.eos_token_id) if preprocessor else ()
    entry = parsed([*files["train"], *files["test"]], (folder, source, *ending), storage, tokenize)
    size, shift = entry.values["size"], int(predict == "next")
    masked = 0.0 if shift else masked
    if preprocessor:
        framed = [FramedBlocks(entry, part, length, preprocessor, drop_last) for part in files]
        first, second = (LanguageTargets(one, masked, size, seed, one is framed[1], preprocessor) for one in framed)
        return Dataset.from_sources(first, second, size, tokens=size, train_clients=framed[0].owners)
    train, test = (TokenBlocks(entry, part, length, shift, drop_last) for part in files)
    scored = test if shift else FixedMasks(test, masked, size, seed)
    return assemble(
        train,
        scored,
        storage,
        size,
        tokens=size,
        masked=masked,
        train_clients=train.owners,
        _preprocessing=entry.values["preprocessing"],
    )


def _files(folder: Path) -> list[Path]:
    """Return all files of a folder but hidden ones, in the order of their names."""
    with for_key("dataset.root"):
        files = visible_files(folder)
    if not files:
        raise SpecError(f"{folder} has no file", "put one text file for each user there", key="dataset.root")
    return files


def _texts(files: list[Path]) -> Iterator[str]:
    with for_key("dataset.root"):
        yield from map(read_text, files)
