"""The small convolutional network of the CTMA study, for MNIST and CIFAR-10."""

from torch import nn

from kuiper.models._shapes import batch_norm, image_shape


def simple_cnn(shape: tuple[int, ...], classes: int, norm: str = "batch") -> nn.Module:
    """Two 5 x 5 convolutions of 16 and 32 channels, each normalised and halved, then one linear layer.

    29,034 parameters on MNIST and 34,634 on CIFAR-10: `SimpleConvMNIST` and `SimpleConvCIFAR` of the code of Dahan &
    Levy (2024).

    Args:
        shape: of one sample, (channels, height, width), at least 4 x 4.
        classes: logits per sample.
        norm: batch for BatchNorm after each convolution, as published; none.

    Raises:
        SpecError: samples that are not images or too small, an unknown norm.
    """
    channels, height, width = image_shape("simple_cnn", shape, smallest=4)
    return nn.Sequential(
        nn.Conv2d(channels, 16, 5, padding=2), *batch_norm(norm, nn.BatchNorm2d, 16), nn.ReLU(), nn.MaxPool2d(2),
        nn.Conv2d(16, 32, 5, padding=2), *batch_norm(norm, nn.BatchNorm2d, 32), nn.ReLU(), nn.MaxPool2d(2),
        nn.Flatten(), nn.Linear(32 * (height // 4) * (width // 4), classes),
    )  # fmt: skip
