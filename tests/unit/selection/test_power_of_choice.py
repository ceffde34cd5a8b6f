"""Power-of-choice selection among clients of unequal sizes."""

import numpy as np

from kuiper.selection.power_of_choice import PowerOfChoice


def test_candidates_are_ranked_by_loss_whatever_their_size():
    clients, samples, losses = np.arange(3), np.array([100.0, 10.0, 1.0]), np.array([1.0, 3.0, 2.0])
    selector = PowerOfChoice(candidates=3.0)
    selector.register(clients, samples, seconds=np.ones(3))
    selector.update(1, clients, utility=samples * losses, seconds=np.ones(3), finished=np.ones(3, bool))
    assert selector.select(2, 1, clients, seed=0).tolist() == [1]
