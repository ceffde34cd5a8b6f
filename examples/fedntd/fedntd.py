"""FedNTD: Lee et al., "Preservation of the Global Knowledge by Not-True Distillation in Federated Learning",
NeurIPS 2022.

A client distils the global model's predictions for all classes but the true one, so that it forgets less of them.
"""

import torch
from torch.nn import functional as F


def step(model, batch, global_model, beta=1.0, tau=1.0):
    """Return the cross entropy plus `beta` times the not-true distillation loss at the temperature `tau`."""
    x, y = batch
    logits = model(x)
    others = torch.arange(logits.shape[1] - 1, device=y.device)
    not_true = others + (others >= y[:, None])
    student, teacher = (F.log_softmax(each.gather(1, not_true) / tau, dim=1) for each in (logits, global_model(x)))
    distillation = tau**2 * F.kl_div(student, teacher, reduction="batchmean", log_target=True)
    return F.cross_entropy(logits, y) + beta * distillation
