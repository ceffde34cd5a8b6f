"""Random changes to waveforms, with the probabilities and ranges of Oort's and FedScale's speech task."""

from collections.abc import Collection
from dataclasses import dataclass

import numpy as np

WAVEFORM_AUGMENTATIONS = ("amplitude", "speed", "background_noise")


@dataclass(frozen=True)
class WaveformAugmenter:
    """Applies each named augmentation with probability 0.5, in the order of `WAVEFORM_AUGMENTATIONS`.

    `amplitude` scales a clip by 0.7 to 1.1. `speed` resamples it to 0.8 to 1.2 times its duration, which also changes
    the pitch. `background_noise` mixes in up to 45 % of a noise clip, whose amplitude and speed vary likewise.

    Attributes:
        noise: float32 (clips, samples); required for `background_noise`.
    """

    names: Collection[str]
    noise: np.ndarray | None = None

    def __call__(self, clip: np.ndarray, rng: np.random.Generator) -> np.ndarray:
        """Return a float32 clip of the same length."""
        clip = self._vary(clip, rng)
        if self.noise is not None and rng.random() < 0.5:
            share = rng.uniform(0, 0.45)
            clip = (1 - share) * clip + share * self._vary(self.noise[rng.integers(len(self.noise))], rng)
        return clip.astype(np.float32)

    def _vary(self, clip: np.ndarray, rng: np.random.Generator) -> np.ndarray:
        if "amplitude" in self.names and rng.random() < 0.5:
            clip = clip * rng.uniform(0.7, 1.1)
        if "speed" in self.names and rng.random() < 0.5:
            times = np.arange(len(clip))
            clip = np.interp(times / rng.uniform(0.8, 1.2), times, clip, right=0.0)
        return clip
