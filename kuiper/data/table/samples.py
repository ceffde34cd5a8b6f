"""From the stored columns of a training and a test table to a `Dataset`."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data._scale import rounds
from kuiper.data.arrays import assemble, parsed
from kuiper.data.cache import Entry
from kuiper.data.dataset import Dataset
from kuiper.data.language_targets import LanguageTargets
from kuiper.data.preprocessing import saved_vocabulary, vocabulary_of
from kuiper.data.source import Batch, Source, are_classes, digest_of
from kuiper.data.table.categories import class_names, codes, in_order
from kuiper.data.table.features import feature_sources, matrices
from kuiper.data.table.options import Options
from kuiper.data.table.store import Store
from kuiper.data.tokens import Tokenizer, Vocabulary, padded
from kuiper.errors import SpecError
from kuiper.files.cells import warn_of_similar
from kuiper.models.pretrained.preprocessor import Preprocessor

Encode = Callable[[list[str], list[str] | None], Any]


class TextSource(Source):
    """Texts or text pairs that are tokenized batch by batch."""

    def __init__(self, store: Store, targets: Tensor | None, encode: Encode) -> None:
        self._store, self._targets, self._encode = store, targets, encode
        self.labels = targets if are_classes(targets) else None

    def __len__(self) -> int:
        return len(self._store)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        pairs = list(self._store.texts("pair", indices)) if "pair" in self._store else None
        targets = None if self._targets is None else self._targets[indices]
        return self._encode(list(self._store.texts("text", indices)), pairs), targets

    def digest(self) -> str:
        return digest_of(self._store.digest, super().digest())  # the samples that it probes cover the tokenizer


def to_dataset(
    train: Store,
    test: Store,
    options: Options,
    seed: int,
    preprocessor: Preprocessor | None,
    saved: Mapping[str, Any] | None = None,
) -> Dataset:
    """Return the texts or features of two tables with their targets and clients.

    Args:
        saved: the preprocessing of the model that the job starts from. It replaces what would be fitted on `train`.

    Raises:
        SpecError: the labels or the inputs do not fit the task or the model.
    """
    saved = saved or {}
    if "text" not in train:
        if preprocessor is not None:
            raise SpecError(
                "is missing, and a pretrained model takes no features", "set `text: COLUMN`", key="dataset.text"
            )
        train_y, test_y, attributes = targets_of(train, test, options, saved)
        *features, fitted = feature_sources((train, test), (train_y, test_y), options, saved)
        return assemble(features[0], features[1], options.storage, _preprocessing=fitted, **attributes)
    fitted = {"text": list(train.layout.texts.values()), "length": options.length}
    if preprocessor is not None:
        preprocessor.check_length(options.length, "pair" in train)
        causal = options.targets == "tokens" and options.predict == "next"
        encode: Encode = partial(preprocessor._documents if causal else preprocessor.texts, length=options.length)
        tokens = preprocessor.size
    else:
        vocabulary = saved_vocabulary(saved) or (
            _vocabulary(train, options) if options.tokenizer is None else Tokenizer(options.tokenizer)
        )
        encode, tokens = text_encoder(vocabulary, options.length), vocabulary.size + ("pair" in train)
        fitted |= vocabulary_of(vocabulary)
    if options.targets == "tokens":
        masked = options.masked if options.predict == "masked" else 0.0
        first, second = (
            LanguageTargets(TextSource(store, None, encode), masked, tokens, seed, store is test, preprocessor)
            for store in (train, test)
        )
        return Dataset.from_sources(
            first, second, tokens, tokens=tokens, _preprocessing=fitted, **_clients(train, test)
        )
    train_y, test_y, attributes = targets_of(train, test, options, saved, preprocessor)
    attributes["_preprocessing"] = fitted
    sources = TextSource(train, train_y, encode), TextSource(test, test_y, encode)
    return Dataset.from_sources(*sources, tokens=tokens, encode=lambda texts: encode(texts, None), **attributes)


def targets_of(
    train: Store,
    test: Store,
    options: Options,
    saved: Mapping[str, Any] | None = None,
    _preprocessor: Preprocessor | None = None,
) -> tuple[Tensor, Tensor, dict[str, Any]]:
    """Return the training targets, the test targets, and the arguments of `Dataset` for classes and clients."""
    if options.targets == "classes":
        names = class_names(train, test, options, (saved or {}).get("classes", ()))
        if _preprocessor is not None and not options.classes:
            names = _preprocessor._in_head_order(names) or names
        train_y, test_y = (torch.from_numpy(codes(store, "label", names)) for store in (train, test))
        return train_y, test_y, {"classes": len(names), "names": tuple(names), **_clients(train, test)}
    first, second = matrices(train, test, "label")
    both = np.concatenate([first, second])
    if options.targets == "tags" and not np.isin(both, (0, 1)).all():
        raise SpecError(
            f"{options.label} has values other than 0 and 1", "write one 0 or 1 per tag", key="dataset.label"
        )
    if any(map(rounds, both.T)):
        raise SpecError(
            f"float32 cannot tell the values of {options.label} apart",
            "subtract an offset from them",
            key="dataset.label",
        )
    train_y, test_y = (torch.from_numpy(each.astype(np.float32)) for each in (first, second))
    return train_y, test_y, {"classes": first.shape[1], **_clients(train, test)}


def _clients(train: Store, test: Store) -> dict[str, Any]:
    if "client" not in train:
        return {}
    names = in_order(train.values("client"))
    warn_of_similar(names, "dataset.client", train.layout.categories["client"])
    stores = {"train_clients": train, "test_clients": test}
    return {key: torch.from_numpy(one.numbered("client", names)) for key, one in stores.items() if "client" in one}


def text_encoder(vocabulary: Vocabulary | Tokenizer, length: int) -> Encode:
    """Return the function that tokenizes a batch of texts or pairs for a model that is not pretrained."""

    def encode(texts: list[str], pairs: list[str] | None) -> Tensor:
        rows = list(map(vocabulary.encode, texts))
        for row, second in zip(rows, map(vocabulary.encode, pairs or ()), strict=False):
            # The longer text is truncated first. The separator is one more token, after the vocabulary.
            row[max(length // 2, length - 1 - len(second)) :] = [vocabulary.size, *second]
        return torch.from_numpy(padded(rows, length))

    return encode


def _vocabulary(train: Store, options: Options) -> Vocabulary:
    def count(entry: Entry) -> None:
        corpus = (text for role in train.layout.texts for text in train.texts(role, range(len(train))))
        entry.values["words"] = Vocabulary.of(corpus, options.words).words

    settings = "vocabulary", train.digest, options.words
    return Vocabulary(parsed(train.files, settings, options.storage, count).values["words"])
