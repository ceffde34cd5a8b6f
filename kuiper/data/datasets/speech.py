"""Spoken words as spectrograms: wav files through the standard library, mel bands in torch.

Letters: n clips, t samples of a clip, f frames, m mel bands.
"""

import math
import wave
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.arrays import ArraySource
from kuiper.data.audio_augment import WAVEFORM_AUGMENTATIONS, WaveformAugmenter
from kuiper.data.dataset import Dataset
from kuiper.data.normalize import Normalize
from kuiper.data.readers.listing import Listing, by_name, in_folder, listed
from kuiper.data.readers.sample_files import Decoder, FileSet, file_dataset
from kuiper.data.source import Batch, Source, digest_of
from kuiper.errors import SpecError
from kuiper.files.user_paths import in_full

RATE = 16_000  # samples a second, and of a clip
MELS = 32
_WINDOW, _HOP = 2048, 512  # samples: 32 frames a second
_FLOOR = 1e-10  # power that counts as silence
_RANGE = 80.0  # decibels below the loudest that are told apart
_FORM = "WORD_SPEAKER_nohash_K.wav"


def google_speech(
    seed: int,
    root: str,
    augment: Sequence[str] = ("time_stretch", "time_shift"),
    *,
    normalize: Mapping[str, Any] | None = None,
    storage: str = "memory",
) -> Dataset:
    """Spoken words `root/{train,test}/WORD_SPEAKER_nohash_K.wav`, of Speech Commands (Warden 2018), (N, 1, 32, 32).

    One second at 16 kHz becomes 32 mel bands x 32 frames, in decibels below the loudest, as Oort has it, then
    standardised over the training set. Shorter clips are filled up with silence. The clients are the speakers, or,
    where `root/client_data_mapping/{train,test}.csv` list the files, those of the lists.

    Args:
        seed: unused; the split is that of the folders.
        root: absolute or from `~`: processes run in folders of their own.
        augment: augmentations of each training batch. `amplitude`, `speed` and `background_noise` (from
            `root/_background_noise_`) change the waveform, so the files are then read for every batch.
        normalize: {mean, std} in decibels, used instead of the statistics of the training set.
        storage: auto, memory, mmap or files; see docs/data.md.

    Raises:
        SpecError: a file is missing, is no wav file or has another rate; test has a word that train has not; `root`
            is relative.
    """
    names, folder = tuple(augment), in_full("root", root)
    train, test = (listed(folder, part) or _spoken(folder / part) for part in ("train", "test"))
    train_y, test_y, words = by_name(train, test)
    sets = (
        FileSet(train.files, train.names, train_y, "train spectrograms"),
        FileSet(test.files, test.names, test_y, "test spectrograms"),
    )
    on_waveform = [name for name in names if name in WAVEFORM_AUGMENTATIONS]
    names = tuple(name for name in names if name not in on_waveform)
    noise = _noise(folder / "_background_noise_") if "background_noise" in on_waveform else None
    data = file_dataset(
        folder, sets, Spectrograms(), Normalize.parse(normalize, 1, unit=1), "files" if on_waveform else storage,
        classes=len(words), augment=names, names=words,
        train_clients=train.client_numbers(), test_clients=test.client_numbers(train),
        train_names=np.array(train.names, object),
    )  # fmt: skip
    if not on_waveform:
        return data
    assert isinstance(data.train, ArraySource)
    augmented = AugmentedClips(data.train, train.files, WaveformAugmenter(on_waveform, noise))
    return replace(data, train_x=augmented, _train_as_test=data.train)


def mel_spectrograms(clips_nt: Tensor) -> Tensor:
    """Return the power in mel bands (n, m, f), in decibels below the loudest of each clip, at least -80.

    The numbers of librosa's melspectrogram (Slaney's scale and areas) and power_to_db, with their defaults.

    Args:
        clips_nt: float32 (n, t) at 16 kHz.
    """
    spectrum = torch.stft(
        clips_nt, _WINDOW, _HOP, window=torch.hann_window(_WINDOW), pad_mode="constant", return_complex=True
    )
    power_nmf = _mel_bands() @ spectrum.abs().square()
    decibels = 10 * power_nmf.clamp(min=_FLOOR).log10()
    return (decibels - decibels.amax((1, 2), keepdim=True)).clamp(min=-_RANGE)


def _spoken(folder: Path) -> Listing:
    """Find the clips of a folder; their clients are the speakers."""
    found = in_folder(folder, ".wav", lambda stem: stem.split("_")[0] if stem.count("_") > 1 else None, _FORM)
    found.clients = [name.split("_")[1] for name in found.names]
    return found


class Spectrograms(Decoder):
    """Reads wav files as mel spectrograms, (n, 1, m, f) float32."""

    shape = (1, MELS, 1 + RATE // _HOP)

    def __repr__(self) -> str:
        return f"Spectrograms({self.shape}, torch {torch.__version__})"

    def __call__(self, files: Sequence[str | Path]) -> np.ndarray:
        return mel_spectrograms(torch.from_numpy(np.stack([_clip(file) for file in files])))[:, None].numpy()


class AugmentedClips(Source):
    """Spectrograms of waveforms that are changed at random each time they are read."""

    threaded = True

    def __init__(self, plain: ArraySource, files: Sequence[str | Path], augmenter: WaveformAugmenter) -> None:
        self.plain, self.files, self.augmenter, self.labels = plain, files, augmenter, plain.labels

    def __len__(self) -> int:
        return len(self.files)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        rng = np.random.default_rng(key)
        clips = np.stack([self.augmenter(_clip(self.files[index]), rng) for index in indices.tolist()])
        assert self.labels is not None
        return self.plain.convert(mel_spectrograms(torch.from_numpy(clips))[:, None].numpy()), self.labels[indices]

    def digest(self) -> str:
        return digest_of(self.plain.digest(), self.augmenter.noise)


def _noise(folder: Path) -> np.ndarray:
    """Return the recordings of a folder as clips of one second, (n, t)."""
    recordings = [_samples(file) for file in sorted(folder.glob("[!.]*.[wW][aA][vV]"))]
    seconds = sum(map(len, recordings)) // RATE
    if not seconds:
        raise SpecError(
            f"background_noise needs at least one second of wav files in {folder}",
            "copy that folder of Speech Commands there, or remove background_noise from dataset.augment",
            key="dataset.augment",
        )
    return np.concatenate(recordings)[: seconds * RATE].reshape(seconds, RATE)


def _clip(file: str | Path) -> np.ndarray:
    """Return the first second of a wav file, padded with silence, (t,)."""
    samples = _samples(file, RATE)
    return np.pad(samples, (0, RATE - len(samples)))


def _samples(file: str | Path, limit: int | None = None) -> np.ndarray:
    """Return the samples of a wav file, or the first `limit` of them, float32 in [-1, 1)."""
    try:
        with wave.open(str(file)) as stream:
            channels, width, rate, *_ = stream.getparams()
            frames = stream.readframes(limit or stream.getnframes())
    except (OSError, EOFError, wave.Error) as error:
        raise SpecError(f"{file} cannot be read: {error}", "replace it", key="dataset.root") from error
    if (channels, width, rate) != (1, 2, RATE):
        raise SpecError(
            f"{file} has {channels} channels of {8 * width} bits at {rate} Hz; 1 of 16 at {RATE} is read",
            f"convert all files, for example with ffmpeg -i IN.wav -ac 1 -ar {RATE} -sample_fmt s16 OUT.wav",
            key="dataset.root",
        )
    return np.frombuffer(frames, "<i2") / np.float32(32768)


@cache
def _mel_bands() -> Tensor:
    """Return the weight (m, frequencies) of each frequency in each band: triangles of equal area (Slaney 1998)."""
    edges = _hertz(torch.linspace(0, _mel(RATE / 2), MELS + 2, dtype=torch.float64))
    frequencies = torch.linspace(0, RATE / 2, _WINDOW // 2 + 1, dtype=torch.float64)
    low, middle, high = (edges[first : first + MELS, None] for first in range(3))
    triangles = torch.minimum((frequencies - low) / (middle - low), (high - frequencies) / (high - middle)).clamp(min=0)
    return (triangles * 2 / (high - low)).float()


def _mel(hertz: float) -> float:
    """Slaney's scale above 1 kHz: 15 mel, then 27 for each factor of 6.4."""
    return 15 + 27 * math.log(hertz / 1000, 6.4)


def _hertz(mel: Tensor) -> Tensor:
    return torch.where(mel < 15, mel * 200 / 3, 1000 * 6.4 ** ((mel - 15) / 27))
