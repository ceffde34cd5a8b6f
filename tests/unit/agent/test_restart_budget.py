"""The restarts that an agent allows its process."""

from kuiper.agent.budget import Budget
from kuiper.agent.protocol import FOLLOWS


def test_following_a_rollback_uses_no_restart(tmp_path):
    budget = Budget(str(tmp_path), {"process": "worker_1", "retry": 1, "failures": {"checkpoint": 0, "blamed": []}})
    restarts = [budget.spend(code, has_trained=False) for code in (FOLLOWS, FOLLOWS, 1, FOLLOWS, 1)]
    assert restarts == [True, True, True, True, False]
