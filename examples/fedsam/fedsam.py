"""FedSAM: Qu et al., "Generalized Federated Learning via Sharpness Aware Minimization", ICML 2022, and Caldarola,
Caputo and Ciccone, "Improving Generalization in Federated Learning by Seeking Flat Minima", ECCV 2022.

Each local step uses the gradient at the weights w + rho * g / |g|, where g is the gradient at w on the same batch.
"""

import torch
from torch.nn import functional as F


def step(model, batch, rho=0.1):
    """Leave the gradient at the perturbed weights in `.grad`, and return the loss at the original weights."""
    x, y = batch
    parameters = [each for each in model.parameters() if each.requires_grad]
    loss = F.cross_entropy(model(x), y)
    gradients = torch.autograd.grad(loss, parameters, materialize_grads=True)
    norm = torch.cat([gradient.flatten() for gradient in gradients]).norm()
    originals = [parameter.detach().clone() for parameter in parameters]
    with torch.no_grad():
        for parameter, gradient in zip(parameters, gradients, strict=True):
            parameter += rho * gradient / (norm + 1e-12)
    perturbed_loss = F.cross_entropy(model(x), y)
    perturbed_loss.backward()
    with torch.no_grad():
        for parameter, original in zip(parameters, originals, strict=True):
            parameter.copy_(original)
    return {"loss": loss.detach(), "sharpness": (perturbed_loss - loss).detach()}
