"""Rules that cluster rows or weigh them by angles, as in the benchmark Blades."""

import math
import warnings

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation import batched
from kuiper.aggregation._finite import infinitely_far
from kuiper.aggregation.gram import Applied, GramView, Weights, by_coordinate, in_n_space, majority, of_view
from kuiper.aggregation.nearest import trusted


@in_n_space
def fltrust(view: GramView, f: int, *, reference: int = 0) -> Weights:
    """Mean of the other rows, scaled to the norm of a trusted one, with weights ReLU(cosine to it) (Cao et
    al. 2021).

    Args:
        view: rows (n, d), any float dtype.
        f: declared Byzantine rows, 2f < n; it only sets how many may be infinitely far.
        reference: index of the trusted row, which is the result where no other agrees with it.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows, or the trusted one, are infinitely far.
        SpecError: there is no such row.

    Laws: scale, orthogonal, identical rows; permutation where the reference follows.
    """
    majority("fltrust", len(view), f)
    trusted(view, "fltrust", reference)
    products = view.about_origin_mm
    norms = np.sqrt(np.maximum(products.diagonal(), 0))
    lengths = np.where(norms > 0, norms, 1)
    trust = np.maximum(products[reference] / (lengths * lengths[reference]), 0)
    trust[reference] = 0
    if not trust.any():
        trust[reference] = 1
    return (trust * norms[reference] / lengths / trust.sum())[None]


@in_n_space
def signguard(view: GramView, f: int, *, generator: np.random.Generator | None = None) -> Weights:
    """Mean of the rows with a usual norm and usual signs, clipped to the median norm (Xu et al. 2022).

    Usual norms are within [0.1, 3] of their median. Usual signs are the largest cluster that mean shift finds in the
    rows' fractions of positive, zero and negative entries, within a random contiguous tenth of the coordinates.
    Where the authors' code fails, because no row is both or the bandwidth is 0, the rows of usual norm count.

    Args:
        view: rows (n, d), any float dtype.
        f: declared Byzantine rows, 2f < n; it only sets how many may be infinitely far.
        generator: of the coordinates; None for one that is always the same.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far.

    Laws: permutation (up to 50 rows), scale, identical rows.
    """
    majority("signguard", len(view), f)
    norms = np.sqrt(view.squared_norms())
    finite = np.isfinite(norms)
    median = float(np.median(norms[finite]))
    usual = (norms >= 0.1 * median) & (norms <= 3 * median)
    both = usual.copy()
    both[finite] &= _largest_mode(_sign_fractions(view, generator or np.random.default_rng(0))[finite])
    chosen = np.flatnonzero(both if both.any() else usual)
    return mean_of_clipped(norms, float(np.quantile(norms[finite], 0.5, method="lower")), chosen)


@of_view
def clipped_clustering(view: GramView, f: int, *, state: dict[str, Tensor] | None = None) -> Applied:
    """Mean of the larger of two clusters of rows, clipped to the median of all norms so far (Li, Ngai &
    Voigt 2023).

    Clusters by average linkage of cosine distances. Of two clusters of one size, that of the lowest row.
    Blades' code moreover clips to 1e5 at most.

    Args:
        view: rows (n, d), any float dtype. Rows that are infinitely far are left out.
        f: declared Byzantine rows, 2f < n; it only sets how many may be infinitely far.
        state: holds `norms`, (steps x n,) float64 of all calls, which grows; None keeps nothing.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far.

    Laws: permutation (where the clusters differ in size), scale without a history, orthogonal, identical.
    """
    from scipy.cluster import hierarchy

    state = {} if state is None else state
    majority("clipped_clustering", len(view), f)
    near = view.near
    products = view.about_origin_mm[np.ix_(near, near)]
    norms = np.sqrt(np.maximum(products.diagonal(), 0))
    past = state.get("norms", torch.zeros(0, dtype=torch.float64))
    state["norms"] = torch.cat([past.cpu(), torch.from_numpy(norms)])  # a checkpoint comes back on a device
    lengths = np.where(norms > 0, norms, 1)
    distances = 1 - np.clip(products / lengths / lengths[:, None], -1, 1)
    larger = np.ones(len(near), bool)
    if len(near) > 2:
        tree = hierarchy.average(distances[np.triu_indices(len(near), 1)])
        larger = _larger(hierarchy.fcluster(tree, 2, "maxclust"))
    everywhere = np.full(len(view), np.inf)
    everywhere[near] = norms
    weights = mean_of_clipped(everywhere, float(np.median(state["norms"])), near[larger])
    return view.mean(weights), weights.reshape(-1)


@of_view
def sign_majority(view: GramView, f: int, *, magnitude: float | None = 1.0) -> Applied:
    """Per coordinate the sign that most rows have, times a magnitude (Bernstein et al. 2019, signSGD).

    Args:
        view: rows (n, d), any float dtype. Non-finite rows do not vote.
        f: declared Byzantine rows, 2f < n; it only sets how many non-finite rows are accepted.
        magnitude: of each coordinate. 1 is the paper's, for a learning rate that is tuned for it. None, the default of
            specs and `make`, is the median norm / sqrt(d), so that a vote without ties has the median norm.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are non-finite.

    Laws: permutation; any positive scale leaves it as it is, or scales it if magnitude is None.
    """
    vote_d = _vote.on_view(view, f)[0]
    if magnitude is None:
        magnitude = view.derive_radius(view.read_squared_norms()) / math.sqrt(max(len(vote_d), 1))
    return vote_d.mul_(magnitude), None


@by_coordinate
def _vote(rows_nd: Tensor, f: int) -> Tensor:
    majority("sign_majority", len(rows_nd), f)
    far = infinitely_far("sign_majority", rows_nd, f)
    return batched.majorities(rows_nd, far)


def mean_of_clipped(norms: np.ndarray, most: float, chosen: np.ndarray) -> Weights:
    """Return the weights of the mean of the chosen rows, after clipping their norms to `most`."""
    weights = np.zeros((1, len(norms)))
    large = norms[chosen] > most
    weights[0, chosen] = np.where(large, most / np.where(large, norms[chosen], 1), 1) / len(chosen)
    return weights


def _sign_fractions(view: GramView, generator: np.random.Generator) -> np.ndarray:
    """Return the fractions (m, 3) of positive, zero and negative entries in a random tenth of the coordinates."""
    d = view.rows_nd.shape[1]
    width = max(d // 10, 1)
    start = int(generator.integers(max(d - width, 1)))
    signs_mw = view.vectors(slice(start, start + width)).sign()
    counts_m3 = torch.stack([(signs_mw == sign).sum(1) for sign in (1, 0, -1)], dim=1)
    return counts_m3.cpu().numpy().astype(np.float32) / width


def _largest_mode(fractions_m3: np.ndarray) -> np.ndarray:
    """Return the mask (m,) of the largest cluster of mean shift, with the settings of SignGuard's authors."""
    from sklearn.cluster import MeanShift, estimate_bandwidth

    points_m3 = fractions_m3 / (fractions_m3.max(0) + 1e-8)
    bandwidth = estimate_bandwidth(points_m3, quantile=0.5, n_samples=50)
    if bandwidth < 1e-6:  # zero, up to rounding
        return np.ones(len(points_m3), bool)
    with warnings.catch_warnings(action="ignore", category=UserWarning):  # It warns if each point has its own bin.
        labels = MeanShift(bandwidth=bandwidth, bin_seeding=True, cluster_all=False).fit(points_m3).labels_
    return labels == np.bincount(labels[labels >= 0]).argmax()


def _larger(labels: np.ndarray) -> np.ndarray:
    """Mask of the cluster with most members; of equal ones, that of the first."""
    return max(((labels == label) for label in dict.fromkeys(labels.tolist())), key=np.sum)
