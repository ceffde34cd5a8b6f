"""A subclass of the abstract Link of 0.2.0 still inherits working defaults."""

import numpy as np
import pytest

from kuiper.devices.profiles import uniform
from kuiper.link import Link
from kuiper.link.clock import VirtualClock

pytestmark = [pytest.mark.parametrize("version", ["0.2.0"]), pytest.mark.usefixtures("version")]


class OwnLink(Link):
    def __init__(self):
        super().__init__()
        self.nodes, self.clock = np.arange(2), VirtualClock(uniform(2, 1), 1)


def test_a_link_without_a_schedule_keeps_time_and_loses_no_node():
    link = OwnLink()
    assert link.live(link.nodes).all() and not link.lost(link.nodes).any() and not link.losses(link.nodes).any()
    link.set_times(np.array([1.0, 2.0]))
    link.charge(1000)  # 1 ms per sample forward, and twice that backward
    np.testing.assert_allclose(link.times(), [4, 5])
