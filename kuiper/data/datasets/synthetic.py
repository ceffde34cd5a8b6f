"""Datasets of any size and difficulty for every kind of target, made from the seed alone."""

import numpy as np
import torch

from kuiper import random
from kuiper.data.dataset import Dataset


def synthetic(
    seed: int,
    samples: int = 2000,
    test_samples: int = 500,
    features: int = 20,
    classes: int = 10,
    noise: float = 1.0,
) -> Dataset:
    """Balanced Gaussian blobs: x = (centre of y + noise * normal) / sqrt(1 + noise^2), unit variance.

    Centres are standard normal, so two of them lie sqrt(2 features) apart on average: linearly
    separable while `noise` is well below sqrt(features / 2), and harder as it grows.

    Args:
        seed: of the job.
        samples: to train on.
        test_samples: to test on, from the same blobs.
        features: per sample.
        classes: at least 2.
        noise: deviation within a blob, in units of the deviation between centres.
    """
    rng = random.numpy_generator(seed, "synthetic")
    centres = rng.standard_normal((classes, features))

    def draw(count: int) -> tuple[torch.Tensor, torch.Tensor]:
        y = rng.permutation(np.arange(count) % classes)
        x = (centres[y] + noise * rng.standard_normal((count, features))) / np.sqrt(1 + noise**2)
        return torch.from_numpy(x).float(), torch.from_numpy(y).long()

    return Dataset(*draw(samples), *draw(test_samples), classes=classes)


def synthetic_text(
    seed: int,
    samples: int = 2000,
    test_samples: int = 500,
    length: int = 16,
    tokens: int = 20,
    contrast: float = 2.0,
) -> Dataset:
    """Texts of a Markov chain, of which the next token is predicted at every position.

    P(j after i) is proportional to exp(contrast * z_ij), z standard normal. A model that knows it has the perplexity
    exp(entropy of the chain), and one that knows nothing has `tokens`.

    Args:
        seed: of the job.
        samples: texts to train on.
        test_samples: texts to test on, of the same chain.
        length: positions of a text.
        tokens: of the vocabulary.
        contrast: 0 makes all tokens equally likely; the larger, the more one follows from the last.
    """
    rng = random.numpy_generator(seed, "synthetic text")
    thresholds = np.cumsum(transitions(rng, tokens, contrast), axis=1)
    texts = np.empty((samples + test_samples, length + 1), np.int64)
    texts[:, 0] = rng.integers(tokens, size=len(texts))
    for position in range(length):
        draws = rng.random(len(texts))[:, None]
        texts[:, position + 1] = (draws > thresholds[texts[:, position], :-1]).sum(1)
    x, y = torch.from_numpy(texts[:, :-1].copy()), torch.from_numpy(texts[:, 1:].copy())
    return Dataset(x[:samples], y[:samples], x[samples:], y[samples:], classes=tokens)


def transitions(rng: np.random.Generator, tokens: int, contrast: float) -> np.ndarray:
    """Draw the probabilities (tokens, tokens) of `synthetic_text`: row i, of what follows token i."""
    weights = np.exp(contrast * rng.standard_normal((tokens, tokens)))
    return weights / weights.sum(1, keepdims=True)


def synthetic_regression(
    seed: int,
    samples: int = 2000,
    test_samples: int = 500,
    features: int = 20,
    outputs: int = 1,
    noise: float = 0.1,
) -> Dataset:
    """Numbers that are linear in the features: y = x W / sqrt(features) + noise * normal.

    x and W are standard normal, so that y has a variance of about 1 + noise^2; the best model's rmse is `noise`.

    Args:
        seed: of the job.
        samples: to train on.
        test_samples: to test on.
        features: per sample.
        outputs: numbers to predict per sample.
        noise: deviation of what no model can predict.
    """
    x, score, rng = _linear(seed, "synthetic regression", samples + test_samples, features, outputs)
    y = (score + noise * rng.standard_normal(score.shape)).astype(np.float32)
    return _split(x, torch.from_numpy(y), samples, outputs)


def synthetic_tags(
    seed: int,
    samples: int = 2000,
    test_samples: int = 500,
    features: int = 20,
    tags: int = 10,
    threshold: float = 1.0,
) -> Dataset:
    """Tags that are linear in the features: a sample has those whose x W / sqrt(features) is above a threshold.

    With a threshold of 1 each tag is on about a sixth of the samples.

    Args:
        seed: of the job.
        samples: to train on.
        test_samples: to test on.
        features: per sample.
        tags: that there are.
        threshold: the higher, the fewer tags a sample has.
    """
    x, score, _ = _linear(seed, "synthetic tags", samples + test_samples, features, tags)
    return _split(x, torch.from_numpy(score > threshold).float(), samples, tags)


def _linear(
    seed: int, purpose: str, count: int, features: int, outputs: int
) -> tuple[torch.Tensor, np.ndarray, np.random.Generator]:
    """Draw samples (count, features) and what is linear in them (count, outputs)."""
    rng = random.numpy_generator(seed, purpose)
    weights = rng.standard_normal((features, outputs)) / np.sqrt(features)
    x = rng.standard_normal((count, features))
    return torch.from_numpy(x).float(), x @ weights, rng


def _split(x: torch.Tensor, y: torch.Tensor, samples: int, outputs: int) -> Dataset:
    return Dataset(x[:samples], y[:samples], x[samples:], y[samples:], classes=outputs)
