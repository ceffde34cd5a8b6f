"""The equivalences of `equivalences.py` on the generated jobs.

A failure prints the choices of its job. `breaches(job_of(choices), root)` runs that job alone.
"""

import pytest

from kuiper import registry
from tests.combinations.covering import Covering, is_accepted, stored
from tests.combinations.equivalences import breaches, can_place
from tests.combinations.jobs import job_of
from tests.combinations.running import outcome_of

SEEDS, JOBS_PER_SEED = 40, 4
"""Jobs beyond the covering set. Covering every pair of single choices would take thousands."""
PLACED = [
    *(("processes", f"algorithm={name}") for name in ("parameter_server", "all_reduce", "byzsgd", "diloco", "fedavg", "fedper", "fedbuff", "d_psgd")),
    *(("processes", each) for each in ("local_update=own", "local_update=reporting", "local_update=loader", "own_samples", "server_message=own", "client_dataset=own", "transport=collective", "security=none")),
]
"""Real processes take seconds, so they run one job with each of these choices."""


def assert_equivalent(jobs, root, placement=""):
    found = []
    for job in (job_of(ids) for ids in jobs if is_accepted(ids, root)):  # test_covering.py replaces the others
        try:
            found += [f"{breach}\n{job}" for breach in breaches(job, root, placement)]
        except Exception as error:
            error.add_note(str(job))
            raise
    assert not found, "\n\n".join(found)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("number", range(len(stored())))
def test_the_covering_set(root, number):
    assert_equivalent([stored()[number]], root)


@pytest.mark.parametrize(("placement", "needed"), PLACED)
def test_real_processes_equal_a_simulation(root, placement, needed):
    jobs = (ids for ids in stored() if needed in ids and "clock=wall" not in ids and is_accepted(ids, root))
    assert_equivalent([next(ids for ids in jobs if can_place(job_of(ids), root, placement))], root, placement)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_random_pairs_of_single_choices(root, seed):
    """Unlike in the covering set, choices with the same properties count apart, and destructive ones are combined too."""
    assert_equivalent(Covering(root, exhaustive=True, seed=seed).jobs(JOBS_PER_SEED), root)


@pytest.mark.parametrize("attack", ["nan", "inf"])
def test_every_algorithm_that_takes_the_median_survives_an_attack_that_is_not_finite(root, attack):
    jobs = [(f"algorithm={name}", "aggregator=median", f"attack={attack}") for name in registry.table("algorithm")]
    accepted = [ids for ids in jobs if is_accepted(ids, root)]
    assert len(accepted) > 5
    for ids in accepted:
        weights = outcome_of(job_of(ids), root).of("model")
        assert weights and all(each.isfinite().all() for each in weights.values()), ids
