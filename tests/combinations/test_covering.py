"""The generated set has every declared choice, and every pair of features that `check` does not refuse."""

from itertools import combinations

import pytest

from kuiper import registry
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.spec.job_conf import VALUES
from kuiper.spec.schema import FOLDERS
from tests.combinations import features
from tests.combinations.covering import Covering, stored
from tests.combinations.features import DESTRUCTIVE, LARGE, NOT_RUN, PARAMETERS, VALUES_OF, choices, declared
from tests.combinations.jobs import AT_BUILD, job_of
from tests.combinations.running import outcome_of


def test_every_key_has_a_value_or_a_reason():
    assert {each.key for each in declared()} == {*VALUES, *FOLDERS}
    assert not [each.key for each in choices().values() if each.value is None], "add them to VALUES_OF in features.py"


def test_the_stored_jobs_have_every_choice():
    assert {each for ids in stored() for each in ids} == choices().keys(), "run `python -m tests.combinations.covering`"


def test_the_tables_name_only_what_is_declared():
    with_parameters = {f"{group}={name}" for group, names in PARAMETERS.items() for name in names}
    assert {*NOT_RUN, *LARGE, *DESTRUCTIVE, *VALUES_OF, *with_parameters} <= {each.id for each in declared()}


def test_a_new_choice_joins_the_feature_with_its_properties(monkeypatch):
    median = registry.table("aggregator")["median"]
    monkeypatch.setitem(registry.table("aggregator"), "similar", median | {"_doc_": "another text"})
    monkeypatch.setitem(registry.table("aggregator"), "different", median | {"_context_": ["nodes"]})
    feature = {each.name: each.feature for each in declared() if each.key == "aggregator"}
    assert feature["similar"] == feature["median"] and list(feature.values()).count(feature["different"]) == 1


def test_a_new_key_without_values_is_noticed(monkeypatch):
    monkeypatch.setitem(features.VALUES, "new_number", VALUES["patience"])
    monkeypatch.setitem(features.VALUES, "new_switch", VALUES["self_check"])
    assert {each.key: each.value for each in declared() if each.key.startswith("new_")} == {"new_number": None, "new_switch": False}


def test_the_seed_decides_the_jobs(root):
    assert Covering(root).jobs(1) == Covering(root).jobs(1) != Covering(root, seed=2).jobs(1)


@pytest.mark.parametrize("part", range(64))
def test_a_job_is_the_same_as_a_named_method_of_a_study(root, part):
    for job in map(job_of, stored()[part::64]):
        spec = job.spec(root)
        as_method = spec | {"job_conf": {}, "study": {"methods": {"Ours (all)": spec["job_conf"]}}}
        [method] = load(as_method, simulate=True).each()
        assert compose(method, True)["conf"] == compose(load(spec, simulate=True), True)["conf"], job


def assert_covered(covering, root):
    jobs = covering.jobs()
    assert {each for ids in jobs for each in ids} == choices().keys()
    for job in map(job_of, jobs):
        assert all(choices()[each].key in job.conf for each in job.ids), job
    together = {frozenset(pair) for ids in jobs for pair in combinations(map(covering.feature.get, ids), 2)}
    for pair in set(map(frozenset, covering.pairs)) - together:
        ids, reason = covering.refused[pair]
        assert reason and pair <= set(map(covering.feature.get, ids))
        if reason in AT_BUILD:
            with pytest.raises(SpecError):
                outcome_of(job_of(ids), root)


def test_every_choice_occurs_and_every_pair_of_features_occurs_or_is_refused(covering, root):
    assert_covered(covering, root)
    assert covering.jobs() == stored(), "run `python -m tests.combinations.covering` to bring jobs.txt up to date"
