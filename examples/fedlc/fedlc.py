"""FedLC: Zhang et al., "Federated Learning with Label Distribution Skew via Logits Calibration", ICML 2022.

A client lowers the logit of each class by tau * n^(-1/4), where n is its number of samples of that class. Its rare
classes must then win by a larger margin, and the classes that it lacks are not pushed down.
"""

from torch.nn import functional as F


def step(model, batch, label_counts, tau=1.0):
    """Return the cross entropy of the calibrated logits."""
    x, y = batch
    offsets = tau * label_counts.float().clamp(min=1e-8) ** -0.25  # The clamp keeps a missing class's offset finite.
    return F.cross_entropy(model(x) - offsets, y)
