"""`check` accepts the signature of a user's attack exactly if the adversary can call it."""

import inspect
from typing import Any

import numpy as np
import pytest
import torch

from kuiper import aggregation
from kuiper.attacks.adversary import Adversary
from kuiper.config.signatures import call_of, mismatch

NODES, ROWS = np.arange(4), torch.ones(4, 3)
USES = {
    "gather": ("honest, count", lambda adversary: adversary.at_receiver(0, ROWS[0], NODES, ROWS)),
    "neighbours": ("honest, count", lambda adversary: adversary.at_receiver(0, ROWS[0], NODES, ROWS)),
    "batches": ("honest, count", lambda adversary: adversary.estimated(ROWS[None], 1)),
    "rows": ("rows", lambda adversary: adversary.leaving(NODES, ROWS, 1)),
    "labels": ("labels, classes", lambda adversary: adversary.labels(NODES, ROWS, 2)),
    "inputs": ("inputs", lambda adversary: adversary.inputs(NODES, ROWS, 1)),
    "samples": ("data, attackers", lambda adversary: adversary.poisoning(ROWS)),
}


@pytest.mark.parametrize("name", ["generator", "rule", "state", "n", "across"])
@pytest.mark.parametrize("acts_on", USES)
def test_an_attack_may_require_only_the_arguments_that_it_receives(acts_on: str, name: str) -> None:
    positional, use = USES[acts_on]
    source = f"lambda {positional}, *, {name}: {positional.partition(',')[0]}[:1]"
    conf: dict[str, Any] = {"_acts_on_": "gather", "knowledge": "own", "_beside_": ["knowledge"]} if acts_on == "batches" else {"_acts_on_": acts_on}
    message, remedy = mismatch(inspect.signature(eval(source)), call_of("attack", conf))
    adversary = Adversary(NODES[-1:], acts_on, eval(source), rule=aggregation.make("average"), nodes=4)
    if message:
        assert repr(name) in message and remedy.startswith("give it a default")
        with pytest.raises(TypeError, match=f"missing 1 required keyword-only argument: '{name}'"):
            use(adversary)
    else:
        use(adversary)
