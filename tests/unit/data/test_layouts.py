"""Layouts of other programs' data: a small set of each, and a job that learns from it."""

import importlib.util
import shutil
import wave
from pathlib import Path

import numpy as np
import pytest
import torch

from kuiper.data import IGNORED
from kuiper.data.augment import time_shift, time_stretch
from kuiper.data.datasets.speech import mel_spectrograms
from kuiper.data.datasets.user_texts import user_texts
from kuiper.data.make import CLIENTS, LAYOUTS, make
from kuiper.data.masking import hide
from kuiper.data.tokens import MASK, SPECIAL
from kuiper.errors import SpecError
from tests.support.datasets import LIBRARIES, builder_of
from tests.support.node_scores import scores_at

WITH_TESTERS = {"femnist", "google_speech", "leaf_femnist", "leaf_shakespeare", "leaf_sent140", "leaf_synthetic"}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_job_learns_from_every_layout(layout: str, tmp_path: Path) -> None:
    """Each client holds its own samples, and some rounds of local training lower the loss of the test set."""
    library = LIBRARIES.get(layout)
    if library and importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    builder = builder_of(make(layout, tmp_path / "data"))
    learner = builder.learner()
    nodes, optimizer, theta = np.arange(CLIENTS), builder.optimizer(learner), learner.model.theta.clone()
    assert learner.samples(nodes).tolist() == np.bincount(learner.data.train_clients).tolist()
    before = learner.evaluate(theta)["loss"]
    for step in range(3):
        rows, *_ = learner.updates(theta, nodes, 1 + 3 * step, 3, optimizer, 1.0)
        theta += rows.mean(0)
    scores = learner.evaluate(theta)
    assert scores["loss"] < 0.95 * before
    part, own = scores_at(learner, theta, nodes)
    assert len(own) == CLIENTS and part == ("test" if layout in WITH_TESTERS else "train")
    if part == "test":  # every test sample is one client's
        assert np.average(own, weights=np.bincount(learner.data.test_clients)) == pytest.approx(scores["top_1"])


# -- Errors: each names the file, and says what to do --------------------------------------------


WRONG = {
    "a folder that is not there": ("openimage", lambda root: shutil.rmtree(root / "test"), "test' cannot be used|test cannot be used"),
    "no class tags": ("openimage", lambda root: (root / "classTags").unlink(), "classTags cannot be read"),
    "an image of the list is gone": ("femnist", lambda root: (root / "train/writer_3_7.png").unlink(), "writer_3_7.png"),
    "a list without numbers": (
        "femnist", lambda root: (root / "client_data_mapping/train.csv").write_text("a,b,c,d\nx,y,z,w\n"), "train.csv:2: label_id is 'w'"),
    "another rate": ("google_speech", lambda root: write_wav(root / "train/yes_a_nohash_0.wav", rate=8000), "at 8000 Hz; 1 of 16 at 16000"),
    "no wav": ("google_speech", lambda root: (root / "train/yes_a_nohash_0.wav").write_bytes(b"RIFF"), "yes_a_nohash_0.wav cannot be read"),
    "a word of the test set alone": ("google_speech", lambda root: write_wav(root / "test/cat_a_nohash_0.wav"), "'cat'"),
    "no text": ("user_texts", lambda root: [file.unlink() for file in (root / "test").iterdir()], "has no file"),
    "another of LEAF's": ("leaf_synthetic", lambda root: None, "no samples of sent140"),
    "no JSON": ("leaf_femnist", lambda root: (root / "train/all_data.json").write_text("{}"), "all_data.json cannot be read"),
}  # fmt: skip


def write_wav(path: Path, rate: int = 16000) -> None:
    with wave.open(str(path), "wb") as stream:
        stream.setparams((1, 2, rate, 0, "NONE", ""))
        stream.writeframes(b"\0\1" * 100)


@pytest.mark.parametrize("case", WRONG)
def test_bad_files_are_named(case: str, tmp_path: Path) -> None:
    layout, damage, message = WRONG[case]
    spec = make(layout, tmp_path / "data")
    damage(tmp_path / "data")
    overrides = ["dataset.name=sent140"] if "another of" in case else []
    with pytest.raises(SpecError, match=message) as caught:
        builder_of(spec, *overrides).dataset()
    assert caught.value.remedy


# -- Speech ---------------------------------------------------------------------------------------


def test_spectrograms_are_librosas() -> None:
    """Of a tone that rises from 200 Hz; power_to_db(melspectrogram(y, sr=16000, n_mels=32), ref=max) of librosa 0.11."""
    time = np.arange(16000) / 16000
    clip = (0.5 * np.sin(2 * np.pi * (200 + 3000 * time) * time)).astype(np.float32)
    expected = [[-14.883, -80.0, -80.0, -64.878], [-41.753, -80.0, -80.0, -64.622],
                [-55.299, -16.518, -80.0, -63.641], [-67.231, -80.0, -6.037, -58.482]]  # fmt: skip
    found = mel_spectrograms(torch.from_numpy(clip)[None])[0]
    assert found.shape == (32, 32) and found.max() == 0
    np.testing.assert_allclose(found[::8, ::10].numpy(), expected, atol=0.01)


def test_time_is_shifted_and_stretched_in_half_of_the_clips() -> None:
    ramp = torch.arange(32.0).expand(3, 1, 4, 32)
    shifted = time_shift(ramp, torch.tensor([[0.4, 0.999], [0.4, 0.0], [0.6, 0.999]]))
    assert torch.equal(shifted[0, 0, 0], (torch.arange(32.0) - 8).clamp(min=0))
    assert torch.equal(shifted[1, 0, 0], (torch.arange(32.0) + 8).clamp(max=31))
    stretched = time_stretch(ramp, torch.tensor([[0.4, 0.9999], [0.4, 0.0], [0.6, 0.0]]))
    assert stretched[0, 0, 0, 20] == 24 and stretched[1, 0, 0, 20] == 16
    assert torch.equal(shifted[2], ramp[2]) and torch.equal(stretched[2], ramp[2])


# -- Texts ----------------------------------------------------------------------------------------


def test_hidden_tokens_are_bert_s_and_keyed() -> None:
    inputs = torch.arange(3 * 40 * 64).view(3, 40, 64) % 5000 + SPECIAL
    targets = inputs.masked_fill(torch.arange(64) > 59, IGNORED)
    nodes = np.array([4, 9, 2])
    x, y = hide(inputs, targets, 0.15, 5003, 1, nodes, 7)
    hidden = y != IGNORED
    assert torch.equal(y[hidden], inputs[hidden]) and torch.equal(x[~hidden], inputs[~hidden])
    assert not hidden[..., 60:].any() and hidden[..., :60].float().mean() == pytest.approx(0.15, abs=0.02)
    masked, kept = (x == MASK)[hidden].float().mean(), (x == inputs)[hidden].float().mean()
    assert masked == pytest.approx(0.8, abs=0.04) and kept == pytest.approx(0.1, abs=0.04)
    for row, node in enumerate(nodes.tolist()):
        alone = hide(inputs[row], targets[row], 0.15, 5003, 1, node, 7)
        assert torch.equal(alone[0], x[row]) and torch.equal(alone[1], y[row])
    assert not torch.equal(hide(inputs, targets, 0.15, 5003, 1, nodes, 8)[1], y)


def test_blocks_of_a_text_hold_it_once_and_in_order(tmp_path: Path) -> None:
    for part in ("train", "test"):
        (tmp_path / part).mkdir()
        (tmp_path / part / "ann").write_text("A b, c d e f g!")
        (tmp_path / part / "bob").write_text("a a")
    data = user_texts(1, str(tmp_path), predict="next", length=4)
    assert data.train_clients.tolist() == [0, 0, 1] and data.next_token
    a = data.train_x[0, 0].item()  # the most frequent word
    assert a == SPECIAL and data.train_x[2].tolist() == [a, a, 0, 0] and data.train_y[2].tolist() == [a, *[IGNORED] * 3]
    whole = data.train_x[:2].flatten().tolist()
    assert whole[1:] == data.train_y[:2].flatten().tolist()[:-1]
    masked = user_texts(1, str(tmp_path), length=4, masked=0.5)
    assert masked.masked == 0.5 and not masked.next_token and masked.classes == masked.vocabulary == data.classes


def test_a_tokenizer_of_ones_own(tmp_path: Path) -> None:
    """In place of the vocabulary; its tokens are numbered behind the special ones."""
    tokenizers = pytest.importorskip("tokenizers")
    words = {"<unk>": 0, "bread": 1, "soup": 2}
    made = tokenizers.Tokenizer(tokenizers.models.WordLevel(words, unk_token="<unk>"))
    made.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    made.save(str(tmp_path / "tokenizer.json"))
    for part in ("train", "test"):
        (tmp_path / part).mkdir()
        (tmp_path / part / "ann").write_text("soup bread tea soup")
    data = user_texts(1, str(tmp_path), predict="next", length=4, tokenizer=str(tmp_path / "tokenizer.json"))
    assert data.train_x.tolist() == [[SPECIAL + 2, SPECIAL + 1, SPECIAL, SPECIAL + 2]] and data.classes == SPECIAL + 3
    with pytest.raises(SpecError, match="cannot be read"):
        user_texts(1, str(tmp_path), tokenizer=str(tmp_path / "train" / "ann"))
