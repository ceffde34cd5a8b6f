"""The noise for a target epsilon allows for what earlier runs have released."""

import pytest

from kuiper.privacy.accountant import noise_for


@pytest.mark.quick
def test_earlier_rounds_count_against_the_target():
    """Without sampling, rounds compose by adding 1 / noise^2. Here, 1 / 2^2 = 3 / 4^2 + 4 / 8^2."""
    from dp_accounting import GaussianDpEvent
    from dp_accounting.rdp import RdpAccountant

    target = RdpAccountant().compose(GaussianDpEvent(2.0)).get_epsilon(1e-5)
    assert noise_for(target, rate=1.0, rounds=4, delta=1e-5, earlier=((4.0, 1.0, 3),)) == pytest.approx(8, abs=0.002)
