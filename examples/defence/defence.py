"""A robust aggregator to start from: the mean of the updates, clipped around their median."""


def clip_to_median(updates, f, tau=1.0):
    """Combine the updates (n, d), of which up to f are malicious, into one (d,).

    The study searches `tau`, the clipping radius. The `optimal_*` attacks call this function to choose their strength.
    """
    center = updates.nanmedian(dim=0).values
    offsets = (updates - center).nan_to_num(nan=0, posinf=0, neginf=0)
    scales = (tau / offsets.norm(dim=1)).clamp(max=1)
    return center + scales @ offsets / len(updates)
