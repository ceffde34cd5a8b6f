"""The parameters that `dataset: table` and `dataset: huggingface` share, and the columns that they select."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from kuiper.data.table.store import Layout
from kuiper.errors import SpecError


@dataclass(frozen=True)
class Options:
    """Settings that turn the columns of a table into samples.

    Attributes:
        text, text_pair, image: input columns.
        features: numeric input columns. Without any input column, all but the label and the client are features.
        label: column of the class, or of the number (or list of numbers) to predict.
        client: column that names the client of each row.
        classes: class names in the order of the model's outputs; by default the sorted training labels.
        standardise: scale each feature to mean 0 and standard deviation 1 over the training set.
        length: tokens at which a text is truncated.
        words, tokenizer: the vocabulary of a model that is not pretrained, as in `user_texts`.
        predict, masked: the objective of a language model, as in `user_texts`.
        storage: auto, memory or mmap; see docs/data.md.
        targets: what the job's task learns: classes, numbers, tags or tokens.
    """

    text: str | None = None
    text_pair: str | None = None
    image: str | None = None
    features: Sequence[str] = ()
    label: str = "label"
    client: str | None = None
    classes: Sequence[Any] = ()
    standardise: bool = True
    length: int = 128
    words: int = 10_000
    tokenizer: str | None = None
    predict: str = "next"
    masked: float = 0.15
    storage: str = "auto"
    targets: str = "classes"

    def layout(self, other_columns: Callable[[list[str]], list[str]]) -> Layout:
        """Return the columns to read.

        Args:
            other_columns: returns the names of the table's columns besides the given ones.

        Raises:
            SpecError: the inputs are of several kinds or missing, or include the label.
        """
        given = [name for name in ("text", "image", "features") if getattr(self, name)]
        if len(given) > 1:
            raise SpecError(f"dataset.{given[1]}: is set together with {given[0]}", "keep one kind of input")
        if not self.text and (self.text_pair or self.targets == "tokens"):
            needs = "text_pair" if self.text_pair else "a language model"
            raise SpecError(f"dataset.text: is missing, and {needs} needs it", "name the column: `text: ...`")
        texts = {role: name for role, name in (("text", self.text), ("pair", self.text_pair)) if name}
        categories = {"client": self.client} if self.client else {}
        numbers: dict[str, Sequence[str]] = {}
        features = list(map(str, self.features)) if given else other_columns([self.label, *categories.values()])
        if features:
            numbers["features"] = features
        elif not given:
            raise SpecError("dataset.features: the table has no input column", "add a column of text or numbers")
        if self.targets == "tokens":
            return Layout(texts, categories, numbers)
        if self.label in (*features, *texts.values()):
            raise SpecError(f"dataset.label: {self.label!r} is also an input", "remove it from the inputs")
        if self.targets == "classes":
            return Layout(texts, categories | {"label": self.label}, numbers)
        return Layout(texts, categories, numbers | {"label": [self.label]})
