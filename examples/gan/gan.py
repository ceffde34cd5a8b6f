"""A federated GAN, after Rasouli, Sun and Rajagopal, "FedGAN", 2020.

Each client trains a generator and a discriminator on its own images, and the server averages both networks. The two
Adam optimizers stay on the client.
"""

import math

import torch
from torch import nn
from torch.nn import functional as F


class GAN(nn.Module):
    def __init__(self, shape, latent=16, width=128):
        super().__init__()
        self.latent, pixels = latent, math.prod(shape)
        self.generator = nn.Sequential(nn.Linear(latent, width), nn.ReLU(), nn.Linear(width, pixels))
        self.discriminator = nn.Sequential(
            nn.Linear(pixels, width), nn.LeakyReLU(0.2), nn.Linear(width, width), nn.LeakyReLU(0.2), nn.Linear(width, 1)
        )

    def sample(self, count):
        """Return generated images, flattened."""
        return self.generator(torch.randn(count, self.latent, device=self.generator[0].weight.device))


def update(model, batches, state, lr=0.001):
    """Alternate between the discriminator and the generator, which has the non-saturating loss."""
    optimizers = {name: torch.optim.Adam(net.parameters(), lr, (0.5, 0.999)) for name, net in model.named_children()}
    for name, saved in state.items():
        optimizers[name].load_state_dict(saved)

    def descend(name, loss):
        optimizers[name].zero_grad()
        loss.backward()
        optimizers[name].step()
        return loss.detach()

    losses = []
    for images, _ in batches:
        real, fake = images.flatten(1), model.sample(len(images))
        errors = F.softplus(-model.discriminator(real)) + F.softplus(model.discriminator(fake.detach()))
        discriminator_loss = descend("discriminator", errors.mean())
        generator_loss = descend("generator", F.softplus(-model.discriminator(fake)).mean())
        losses.append(torch.stack([generator_loss, discriminator_loss]))
    state.update({name: optimizer.state_dict() for name, optimizer in optimizers.items()})
    generator_loss, discriminator_loss = torch.stack(losses).mean(0)
    return {"loss": generator_loss, "discriminator_loss": discriminator_loss}


def evaluate(model, batches):
    """Return the energy distance between test images and generated ones. It is near 0 for equal distributions."""
    real = torch.cat([images.flatten(1) for images, _ in batches])
    fake = model.sample(len(real))
    return {"energy_distance": 2 * torch.cdist(real, fake).mean() - F.pdist(real).mean() - F.pdist(fake).mean()}
