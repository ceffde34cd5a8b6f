"""The parameters that `dataset: table` and `dataset: huggingface` share, and the columns that they select."""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from kuiper.data.table.store import Layout
from kuiper.errors import SpecError
from kuiper.files.cells import Table, is_text
from kuiper.files.columns import fold
from kuiper.files.messages import quote

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Options:
    """Settings that turn the columns of a table into samples.

    Attributes:
        text, text_pair, image: input columns.
        features: numeric input columns. Without any input column, all but the label and the client are features.
        categorical: input columns whose values are one-hot encoded.
        missing: refuse, or the value of a missing numeric feature: the mean or median of the training set, or zero.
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
    categorical: Sequence[str] = ()
    missing: str = "refuse"

    def layout(self, other_columns: Callable[[list[str]], list[str]]) -> Layout:
        """Return the columns to read.

        Args:
            other_columns: returns the names of the table's columns besides the given ones.

        Raises:
            SpecError: the inputs are of several kinds or missing, or include the label.
        """
        given = [name for name in ("text", "image", "features") if getattr(self, name)]
        if len(given) > 1:
            raise SpecError(f"is set together with {given[0]}", "keep one kind of input", key=f"dataset.{given[1]}")
        if self.categorical and (self.text or self.image):
            raise SpecError(f"is set together with {given[0]}", "keep one kind of input", key="dataset.categorical")
        if not self.text and (self.text_pair or self.targets == "tokens"):
            needs = "text_pair" if self.text_pair else "a language model"
            raise SpecError(f"is missing, and {needs} needs it", "name the column: `text: ...`", key="dataset.text")
        texts = {role: name for role, name in (("text", self.text), ("pair", self.text_pair)) if name}
        categories = {"client": self.client} if self.client else {}
        numbers: dict[str, Sequence[str]] = {}
        categorical = list(dict.fromkeys(map(str, self.categorical)))
        categories |= {f"category-{number}": name for number, name in enumerate(categorical)}
        features = list(map(str, self.features)) if given else other_columns([self.label, *categories.values()])
        if features := [name for name in features if name not in categorical]:
            numbers["features"] = features
        elif not given and not categorical:
            raise SpecError("the table has no input column", "add a column of text or numbers", key="dataset.features")
        if self.targets == "tokens":
            return Layout(texts, categories, numbers)
        if self.label in (*features, *categorical, *texts.values()):
            raise SpecError(f"{self.label!r} is also an input", "remove it from the inputs", key="dataset.label")
        allows_missing = self.missing != "refuse"
        if self.targets == "classes":
            return Layout(texts, categories | {"label": self.label}, numbers, allows_missing)
        return Layout(texts, categories, numbers | {"label": [self.label]}, allows_missing)

    def _continuing(self, saved: Mapping[str, Any]) -> Options:
        """Return these options with the feature columns of the model that the job starts from."""
        if "features" not in saved or self.text or self.image:
            return self
        columns = [*saved["features"], *saved["categories"]]
        own = [str(name) for name in (*self.features, *self.categorical)]
        has_others = not {fold(str(name)) for name in self.categorical} <= {*map(fold, saved["categories"])}
        if has_others or (
            self.features and {*map(fold, own)} | {*map(fold, saved["categories"])} != {*map(fold, columns)}
        ):
            raise SpecError(
                f"the model was trained on the features {quote(columns, 300)}, not {quote(own, 300)}",
                "use the same columns, or copy model.safetensors to another folder to start from the weights alone",
                key="init_from",
            )
        log.info("dataset: using the columns and statistics of the model in init_from: %s", quote(columns, 300))
        missing = saved["missing"] if self.missing == "refuse" else self.missing
        return replace(self, features=columns, categorical=list(saved["categories"]), missing=missing)


def numeric_columns(first_rows: Table, known: Sequence[str]) -> list[str]:
    """Return the columns besides the `known` ones.

    Raises:
        FileError: some of them hold text. The remedy names them all.
    """
    others = [name for name in first_rows.columns if name not in known]
    rows = {
        name: next((at for at, cell in enumerate(first_rows.columns[name]) if is_text(cell)), -1) for name in others
    }
    if texts := [name for name in others if rows[name] >= 0]:
        remedy = (
            f"list {quote(texts, 300)} under `categorical`, set `text: {texts[0]}` if it is the input, "
            "or list the columns to use under `features`"
        )
        raise first_rows.error(rows[texts[0]], texts[0], "but a feature must be a number", remedy)
    log.info("dataset: %d feature columns: %s", len(others), quote(others, 300))
    return others
