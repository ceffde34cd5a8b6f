"""Garfield's larger convolutional network for CIFAR-10."""

from itertools import pairwise

from torch import nn

from kuiper.models._shapes import image_shape


def cnn(shape: tuple[int, ...], classes: int, dropout: float = 0.1, channel_dropout: float = 0.05) -> nn.Module:
    """Three blocks of two 3 x 3 convolutions, then 1024 and 512 units: 5,852,170 parameters on CIFAR-10.

    `cnn` of Garfield's experiments (Guerraoui et al., DSN 2021). The first convolution of a block is normalised, each
    block halves the image, and the second one drops channels.

    Args:
        shape: of one sample, (channels, height, width), at least 8 x 8.
        classes: logits per sample.
        dropout: probability, in [0, 1), for the inputs of the first and the last dense layer.
        channel_dropout: the same for channels after the second block.

    Raises:
        SpecError: samples that are not images or too small.
    """
    channels, height, width = image_shape("cnn", shape, smallest=8)
    blocks = [_block(channels, 32, 64), _block(64, 128, 128), nn.Dropout2d(channel_dropout), _block(128, 256, 256)]
    units = (256 * (height // 8) * (width // 8), 1024, 512)
    dense = [layer for inputs, outputs in pairwise(units) for layer in (nn.Linear(inputs, outputs), nn.ReLU())]
    head = nn.Sequential(nn.Dropout(dropout), *dense, nn.Dropout(dropout), nn.Linear(units[-1], classes))
    return nn.Sequential(*blocks, nn.Flatten(), *head)


def _block(channels: int, first: int, second: int) -> nn.Sequential:
    """Return two convolutions, of which the first is normalised, and a pooling that halves the image."""
    return nn.Sequential(
        nn.Conv2d(channels, first, 3, padding=1), nn.BatchNorm2d(first), nn.ReLU(),
        nn.Conv2d(first, second, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2),
    )  # fmt: skip
