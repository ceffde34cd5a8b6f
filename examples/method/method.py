"""A federated method to start from: clients stay near the global model, and the aggregator clips their updates."""

from torch.nn import functional as F


def client(model, batches, optimizer, global_model, mu=0.01):
    """Train `model` for one round. The change of its weights is this client's update."""
    for x, y in batches:
        pairs = zip(model.parameters(), global_model.parameters(), strict=True)
        distance = sum((own - shared).square().sum() for own, shared in pairs)
        loss = F.cross_entropy(model(x), y) + mu / 2 * distance
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss


def clipped_mean(updates, f):
    """Combine the updates (n, d), of which up to f are malicious: clip each to the median norm, and take their mean.

    Adaptive attacks see this function. BatchNorm's statistics get their median instead. A method that trains on the
    server or sends messages of its own needs a `server_update`; `kuiper init --from feddf` writes an example.
    """
    norms = updates.norm(dim=1)
    median = norms.sort().values[(len(norms) - 1) // 2]
    scales = (median / norms.clamp(min=1e-12)).clamp(max=1)
    return (scales[:, None] * updates).mean(0)
