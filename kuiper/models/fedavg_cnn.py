"""The convolutional network of the FedAvg paper."""

from collections import OrderedDict

from torch import nn

from kuiper.models._shapes import image_shape


def fedavg_cnn(shape: tuple[int, ...], classes: int, padding: int = 0) -> nn.Module:
    """Two 5 x 5 convolutions of 32 and 64 channels, each with ReLU and max-pooling, then 512 hidden units.

    Args:
        shape: of one sample, (channels, height, width).
        classes: logits per sample.
        padding: of both convolutions. PFLlib has 0, which gives 582,026 parameters on MNIST.
            McMahan et al. (2017) have 2, which gives 1,663,370.

    Raises:
        SpecError: the samples are not images, or are too small.
    """
    trimmed = 4 - 2 * padding
    channels, *sides = image_shape("fedavg_cnn", shape, smallest=4 + 3 * trimmed)
    height, width = (((side - trimmed) // 2 - trimmed) // 2 for side in sides)
    layers = OrderedDict[str, nn.Module](
        conv1=nn.Conv2d(channels, 32, 5, padding=padding), relu1=nn.ReLU(), pool1=nn.MaxPool2d(2),
        conv2=nn.Conv2d(32, 64, 5, padding=padding), relu2=nn.ReLU(), pool2=nn.MaxPool2d(2),
        flatten=nn.Flatten(), fc1=nn.Linear(64 * height * width, 512), relu3=nn.ReLU(), fc2=nn.Linear(512, classes),
    )  # fmt: skip
    return nn.Sequential(layers)
