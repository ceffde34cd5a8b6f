"""Random frames with the column types of real tables, and the inputs that scikit-learn computes from them."""

from typing import Any

import numpy as np
import pandas as pd

WRITERS = {
    "csv": lambda frame, path: frame.to_csv(path, index=frame.index.name is None),
    "parquet": pd.DataFrame.to_parquet,
    "jsonl": lambda frame, path: frame.to_json(path, orient="records", lines=True),
}
CATEGORIES = [["red", "dark, red", 'say "x"', "NA", "é"], [3, 10, -1], [True, False], [0.5, 2.25]]
LABELS = [["cat", "NA", "a b"], [10, 9, -1], [False, True], [0.0, 1.0, 2.0]]


def random_frames(seed: int) -> tuple[pd.DataFrame, pd.DataFrame, dict[str, Any]]:
    """Return a training frame, a test frame with another column order, and the dataset's options."""
    rng, rows = np.random.default_rng(seed), 40

    def drawn(values: list[Any]) -> pd.Series:
        return pd.Series([values[at] for at in [*range(len(values)), *rng.integers(len(values), size=rows - len(values))]])

    frame = pd.DataFrame({"label": drawn(LABELS[seed % 4])})
    options: dict[str, Any] = {"storage": ["auto", "mmap"][seed % 3 == 0]}
    if seed % 5 == 0:
        frame["note"] = drawn(["a, b", 'b "a"', "a\tb\nc", "NA", None, " 很好 ", "1.50", "True"])
        options |= {"text": "note", "length": 6}
    else:
        frame["size"] = (rng.normal(size=rows) * 10.0 ** rng.integers(-2, 5)).round(6)
        frame["count"] = rng.integers(-5, 5, rows)
        frame["flag"] = drawn([True, False])
        options["categorical"] = [f"kind {at}" for at in rng.permutation(4)[: rng.integers(4)]]
        for name in options["categorical"]:
            frame[name] = drawn(CATEGORIES[int(name[-1])])
        options["missing"] = str(rng.choice(["refuse", "mean", "median", "zero"]))
        if options["missing"] != "refuse":
            frame = frame.convert_dtypes() if rng.random() < 0.5 else frame
            for name in frame.columns[1:]:
                frame[name] = frame[name].mask((rng.random(rows) < 0.2) & (np.arange(rows) > 5))
        if "kind 0" in frame:
            frame.loc[rows - 1, "kind 0"] = "only in the test set"
            frame["kind 0"] = frame["kind 0"].astype("category") if rng.random() < 0.5 else frame["kind 0"]
    frame.index = pd.Index(rng.permutation(rows), name=[None, "patient_id"][rng.integers(2)])
    return frame.iloc[:30], frame.iloc[30:, ::-1], options


def expected_inputs(train: pd.DataFrame, rows: pd.DataFrame, options: dict[str, Any]) -> np.ndarray:
    """Return imputed and standardized numbers, followed by the one-hot categories."""
    from sklearn.impute import SimpleImputer
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    def numbers(frame: pd.DataFrame) -> np.ndarray:
        return frame[["size", "count", "flag"]].to_numpy(float, na_value=np.nan)

    strategy = {"refuse": "mean", "zero": "constant"}.get(options["missing"], options["missing"])
    parts = [make_pipeline(SimpleImputer(strategy=strategy), StandardScaler()).fit(numbers(train)).transform(numbers(rows))]
    for name in options["categorical"]:
        known, cells = train[name].astype(object), rows[name].astype(object)
        parts += [cells.isna()] * bool(known.isna().any()) + [cells.isin([one]) for one in sorted(known.dropna().unique())]
    return np.column_stack(parts)


def assert_matches(data: Any, train: pd.DataFrame, test: pd.DataFrame, options: dict[str, Any]) -> None:
    classes = sorted(train["label"].unique())
    for source, frame in ((data.train, train), (data.test, test)):
        inputs, labels = source.take(np.arange(len(source)))
        assert labels.tolist() == [classes.index(one) for one in frame["label"]]
        if "text" in options:
            lengths = {"a, b": 3, 'b "a"': 4, "a\tb\nc": 3, "NA": 1, " 很好 ": 2, "1.50": 3, "True": 1}
            assert (inputs > 0).sum(1).tolist() == [lengths.get(text, 0) for text in frame["note"]]
        else:
            np.testing.assert_allclose(inputs, expected_inputs(train, frame, options), atol=1e-5)
