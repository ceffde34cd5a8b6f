"""The top-level key `recover`: its forms, the options that win over it, and the identity of a run."""

from typing import Any

import pytest

from kuiper import registry
from kuiper.cluster.prepare.compose import spec_hash
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.identity.configuration import configuration_key
from kuiper.runtime.start_plan import StartPlan
from kuiper.spec.job import Worker
from kuiper.spec.schema import InvalidSpec

SPEC = {"job_name": "job", "ps_ip": "node1", "worker_ips": ["node2:2"], "job_conf": {
    "algorithm": "parameter_server", "num_workers": 4, "model": "softmax", "dataset": "digits", "steps": 3}}


def stored(*options: str) -> dict[str, Any]:
    return compose(load(SPEC, options))


def test_it_is_no_part_of_the_identity() -> None:
    specs = [load(SPEC | {"recover": each}) for each in (False, True, {"spares": ["node5:2"], "every": "1m", "attempts": 2})]
    assert specs[0].recover is None and specs[2].recover.spares == [Worker("node5", 2)]
    assert len({(spec_hash(spec, compose(spec)), configuration_key(compose(spec))) for spec in specs}) == 1
    default = stored()
    assert default["job"].pop("default_checkpoints") and compose(specs[0]) == default


@pytest.mark.parametrize(("options", "every", "restarts", "rolls_back"), [
    ([], 300, registry.ANY_RESTARTS, True),
    (["recover.every=1m", "checkpoint_interval=2"], 60, registry.ANY_RESTARTS, True),
    (["checkpoint_interval=2"], None, registry.ANY_RESTARTS, True),
    (["on_failure=stop_all"], 300, registry.ANY_RESTARTS, True),
    (["on_failure.retry=2"], 300, 2, True),
    (["on_failure.retry=0"], 300, 0, False),
    (["on_failure.tolerate=1"], 300, registry.ANY_RESTARTS, False),
])
def test_an_option_of_the_spec_wins(options: list[str], every: float | None, restarts: int, rolls_back: bool) -> None:
    config = stored("recover=true", *options)
    assert (config["job"]["recover"]["every"], registry.restarts(config)) == (every, restarts)
    assert StartPlan(config, False, 0).rolls_back == rolls_back


@pytest.mark.parametrize(("options", "message"), [
    (["recover=5m"], "must be true, false or a mapping"),
    (["recover.evry=5m"], "did you mean 'every'"),
    (["recover.attempts=0"], "from 1 to 1000"),
    (["recover.spares=['node5:x']"], "recover.spares"),
    (["recover.spares=[node5]", "launcher={slurm: {}}"], "the scheduler chooses the hosts"),
])
def test_wrong_values_are_refused(options: list[str], message: str) -> None:
    with pytest.raises(InvalidSpec, match=message):
        stored(*options)
