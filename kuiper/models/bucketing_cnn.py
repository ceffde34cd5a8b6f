"""The convolutional network of the bucketing and clipped gossip papers."""

from torch import nn

from kuiper.models._shapes import image_shape


def bucketing_cnn(
    shape: tuple[int, ...], classes: int, dropout: float = 0.5, channel_dropout: float = 0.25
) -> nn.Module:
    """Two 3 x 3 convolutions of 32 and 64 channels, then 128 units: 1,199,882 parameters on MNIST.

    The network of Karimireddy, He & Jaggi (2022). As in their code, no ReLU follows the second convolution. Ours ends
    in logits, theirs in log-probabilities.

    Args:
        shape: of one sample, (channels, height, width), at least 6 x 6.
        classes: logits per sample.
        dropout: probability, in [0, 1), for the 128 units.
        channel_dropout: the same for the channels after pooling.

    Raises:
        SpecError: samples that are not images or too small.
    """
    channels, height, width = image_shape("bucketing_cnn", shape, smallest=6)
    features = 64 * ((height - 4) // 2) * ((width - 4) // 2)
    return nn.Sequential(
        nn.Conv2d(channels, 32, 3), nn.ReLU(),
        nn.Conv2d(32, 64, 3), nn.MaxPool2d(2), nn.Dropout2d(channel_dropout),
        nn.Flatten(), nn.Linear(features, 128), nn.ReLU(), nn.Dropout(dropout),
        nn.Linear(128, classes),
    )  # fmt: skip
