"""`dataset: huggingface` keeps the identifiers and texts of a CSV or JSON Lines file as they are written."""

import pandas as pd
import pytest

from kuiper.data.digest import digests
from kuiper.data.table.files import table
from kuiper.data.table.huggingface import huggingface

FRAME = pd.DataFrame({"site": ["007", "7", "8"], "label": ["01", "1", "1"], "kind": ["None", "", "x"], "text": ["NA", "null", "a"]})


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
@pytest.mark.parametrize("inputs", [{"text": "text"}, {"features": ["x"], "categorical": ["kind"], "missing": "mean"}])
def test_it_reads_the_values_of_the_same_table(tmp_path, monkeypatch, suffix, inputs):
    monkeypatch.setattr("datasets.config.HF_DATASETS_CACHE", tmp_path / "cache")
    monkeypatch.setattr("datasets.config.HF_UPDATE_DOWNLOAD_COUNTS", False)
    (folder := tmp_path / "set").mkdir()
    frame = FRAME.assign(x=[1.5, None, 4.0])
    for split in ("train", "test"):
        text = frame.to_csv(index=False) if suffix == "csv" else frame.to_json(orient="records", lines=True)
        (folder / f"{split}.{suffix}").write_text(text)
    data = huggingface(1, str(folder), client="site", **inputs)
    assert data.train_clients.tolist() == [0, 1, 2] and data.names == ("01", "1")
    assert digests(data) == digests(table(1, f"train.{suffix}", f"test.{suffix}", str(folder), client="site", **inputs))
