"""The work that the virtual clock assumes for a client is that of its last answer."""

import numpy as np

from kuiper.link.answer_sizes import AnswerPasses


def test_a_checkpoint_keeps_fractions_of_a_pass():
    passes, resumed = AnswerPasses(first=1), AnswerPasses(first=1)
    passes.note(np.array([0, 2]), np.array([0.5, 4 / 3]))
    resumed.state = passes.state
    assert resumed.of(np.arange(3)).tolist() == [0.5, 1, 4 / 3]
