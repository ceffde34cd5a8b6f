"""Searched keys that only some methods have, `tune_on`, and the attacker's search."""

import pytest

from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.study.search.race import race
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.results.choice import choose
from kuiper.results.seeds import DIVERGED, FAILED
from kuiper.spec.schema import InvalidSpec
from kuiper.spec.search_plan import planned_methods, planned_runs
from tests.support.choosing import rule_of

CONF = {"algorithm": "parameter_server", "aggregator": "median", "num_workers": 10, "num_byzantine": 1, "attack": "ipm",
        "dataset": "digits", "model": "softmax", "validation": 0.1, "steps": 8, "eval_interval": 2}
TAU, EPS, RATE = {"aggregator.tau": [1, 2]}, {"attack.eps": [1, 2]}, {"optimizer.lr": [0.1, 0.2]}
CLIP, FIXED, WORST = "centered_clipping", {"centered_clipping": {"tau": 7}}, {"validation_top_1": "min"}
OWN = """
def clip(rows, f, tau): ...
def plain(rows, f): ...
def nested(rows, f, args): ...
def client(model, batches, mu=0): ...
class Clip:
    def __init__(self, tau=1): ...
    def __call__(self, rows, f): ...
class Plain:
    def __call__(self, rows, f): ...
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "searched_rules.py").write_text(OWN)
    monkeypatch.chdir(tmp_path)


def spec(grid, space, conf=CONF, options=(), **search):
    study = {"grid": grid, "search": {"space": space, **search}}
    return load({"job_name": "s", "mode": "simulate", "allow": ["searched_rules"], "study": study, "job_conf": conf}, options)


def own(name):
    return {"_target_": f"searched_rules.{name}"}


@pytest.mark.parametrize(("rows", "taus", "note"), [
    (["median", CLIP], [[None], [1, 2]], ""),
    ([CLIP, FIXED], [[1, 2], [7]], "not searched"),
    (["median", own("clip"), FIXED], [[None], [1, 2], [7]], "not searched"),
    ([own("plain"), own("Plain"), own("Clip")], [[None], [None], [1, 2]], ""),
    ([own("clip"), FIXED], [[1, 2], [7]], "not searched"),
])
def test_a_searched_key_reaches_the_rows_that_have_it_and_leave_it_open(rows, taus, note):
    made = spec({"aggregator": rows}, TAU)
    jobs = [(job.cell.settings["aggregator"], config["conf"]["aggregator"].get("tau")) for job, config in composed(made)]
    assert [sorted(tau for each, tau in jobs if each == row) for row in rows] == taus
    assert note in "".join(made.notes) and bool(note) == bool(made.notes)


def test_a_client_with_its_own_optimizer_is_not_tuned_over_that_of_the_spec():
    conf = CONF | {"algorithm": "fedavg", "rounds": 8, "steps": None}
    made = spec({"local_update": [None, own("client")]}, RATE, conf)
    assert [job.cell.settings.get("optimizer.lr") for job, _ in composed(made)] == [0.1, 0.2, None]


def nested(written):
    return own("nested") | {"args": {"_target_": "argparse.Namespace", written: 7}}


def test_a_nested_value_is_searched():
    made = spec({"aggregator": ["median", nested("beta")]}, {"aggregator.args.tau": [1, 2]})
    assert [config["conf"]["aggregator"].get("args", {}).get("tau") for _, config in composed(made)] == [None, 1, 2]
    assert not made.notes


@pytest.mark.parametrize(("row", "key"), [(FIXED, "aggregator.tau"), (nested("tau"), "aggregator.args.tau")])
def test_a_search_of_a_key_that_every_row_sets_is_refused(row, key):
    with pytest.raises(InvalidSpec, match=f"{key}, whose value the grid sets"):
        spec({"aggregator": ["median", row]}, {key: [1, 2]})


@pytest.mark.parametrize(("axis", "rows", "key"), [
    ("algorithm", ["fedavg", "fedprox"], "algorithm.proximal_mu"), ("local_update", [None, own("client")], "local_update.mu"),
    ("aggregator", [own("clip") | {"tau": 3}, CLIP], "aggregator.centered_clipping.tau"), ("attack", ["none", "gaussian"], "attack.scale"),
    ("compressor", [None, "top_k"], "compressor.ratio"),
])
def test_keys_of_any_group_apply_by_method(axis, rows, key):
    conf = {"algorithm": "fedavg", "num_workers": 10, "num_byzantine": 1, "dataset": "digits", "model": "softmax", "validation": 0.1, "rounds": 2}
    assert [key in job.cell.settings for job, _ in composed(spec({axis: rows}, {key: [0.1, 0.2]}, conf))] == [False, True, True]


def test_shared_keys_get_the_same_candidates():
    cells = spec({"aggregator": ["median", CLIP]}, {"optimizer.lr": {"log": [0.1, 3]}, "aggregator.tau": {"log": [0.1, 10]}}, trials=4).study.cells
    rates = [cell.settings["optimizer.lr"] for cell in cells]
    assert rates[:4] == rates[4:] and len(set(rates)) == 4


@pytest.mark.parametrize(("space", "tune_on", "said"), [
    ({"aggregator.tua": [1, 2]}, None, "tua is not a parameter"), ({"aggregator.tau": [-1, 2]}, None, "tau is -1"),
    ({"optimizer": ["sgd", "adma"]}, None, "adma"), ({"num_byzantine": [0, 1]}, None, "num_byzantine"), ({"num_byzantine": [1, 0]}, None, "num_byzantine"),
    (TAU, {"sead": [1]}, "tune_on.sead"), (TAU, {"seed": [1, 3]}, "tune_on.seed names 3"), (TAU, {"seed": []}, "tune_on.seed"),
    (TAU, {"aggregator": "median"}, "no job with aggregator.tau"),
])
def test_wrong_searches_are_refused(space, tune_on, said):
    with pytest.raises(SpecError, match=said):
        composed(spec({"aggregator": ["median", CLIP], "seed": [1, 2]}, space, tune_on=tune_on))


@pytest.mark.parametrize(("search", "runs"), [
    ({}, (28, 28)), ({"tune_on": {"seed": [1], "num_byzantine": [3]}}, (15, 15)),
    ({"tune_on": {"seed": 1, "num_byzantine": 3}, "race": True}, (12, 15)),
])
def test_runs_are_counted_without_skipped_and_repeated_cells(search, runs):
    """Per seed, clipping has 4 candidates and 3 cells. Bulyan has 2 candidates, and only the cell without attackers."""
    grid = {"aggregator": ["bulyan", CLIP], "attack": ["alie", "ipm"], "num_byzantine": [0, 3], "seed": [1, 2]}
    assert planned_runs(spec(grid, TAU | RATE, worst_over="attack", **search).study) == runs


def test_tuning_on_zero_attackers_never_tunes_under_attack():
    grid, tune_on = {"attack": ["alie", "ipm"], "num_byzantine": [0, 3]}, {"num_byzantine": [0]}
    with pytest.raises(SpecError, match="worst_over: attack"):
        spec(grid, RATE, tune_on=tune_on)
    [method] = planned_methods(spec(grid, RATE, tune_on=tune_on, worst_over="attack").study).values()
    assert ["num_byzantine=0" in cell for cell in method.tuning_cells()] == [True, True]


def test_an_option_takes_its_key_out_of_tune_on():
    assert not spec({"seed": [1, 2]}, RATE, options=["seed=2"], tune_on={"seed": [1]}).study.search.tune_on


@pytest.mark.parametrize("tune_on", [None, {"num_byzantine": [3]}])
def test_the_attacker_tunes_each_attack_that_has_the_key_and_attackers(tune_on):
    made = spec({"attack": ["alie", "ipm"], "num_byzantine": [0, 3]}, EPS, by=WORST, worst_over="attack", tune_on=tune_on)
    assert len(composed(made)) == 4
    assert sorted(len(method.tuning) for method in planned_methods(made.study).values()) == [0, 0, 2]


@pytest.mark.parametrize(("space", "by", "for_attacker", "warns"), [
    (EPS, WORST, True, False), (EPS, {"validation_loss": "max"}, True, False), (EPS, None, False, True),
    (EPS, {"validation_loss": "min"}, False, True), (EPS | RATE, None, False, True), (EPS | RATE, WORST, False, False), (RATE, WORST, False, False),
])
def test_the_keys_and_the_direction_tell_whose_search_it_is(space, by, for_attacker, warns):
    made = spec({}, space, by=by)
    assert (made.study.search.for_attacker, "weakest" in "".join(made.notes)) == (for_attacker, warns)


@pytest.mark.parametrize(("scores", "winner"), [  # by candidate, seed and defence
    ([[[5], [5]], [[DIVERGED], [90]]], 1), ([[[DIVERGED], [5]], [[DIVERGED], [DIVERGED]]], 1), ([[[FAILED], [5]], [[90], [90]]], 1),
    ([[[DIVERGED], [FAILED]], [[90], [90]]], 1), ([[[DIVERGED, 90]] * 2, [[20, 30]] * 2], 1), ([[[DIVERGED, 10]] * 2, [[20, 30]] * 2], 0),
    ([[[FAILED]], [[FAILED]]], None),
])
def test_for_the_attacker_divergence_wins_and_a_crash_does_not(scores, winner):
    def outcome(run):
        return scores[run[0]][run[1]][run[2]]

    runs = {index: {seed: {at: (index, seed, at) for at in range(len(some))} for seed, some in enumerate(seeds)} for index, seeds in enumerate(scores)}
    rule = rule_of(outcome, "loss", for_attacker=True)
    assert choose(runs, rule).chosen == race(runs, rule).chosen == winner


def test_several_values_of_tune_on_are_averaged():
    """The first candidate has the better worst score, and the second has the better mean."""
    grid = {"num_byzantine": [1, 2]}
    [method] = planned_methods(spec(grid, RATE, tune_on=grid).study).values()
    scores = dict(zip(method.tuning_cells(), [50.0, 50.0, 90.0, 40.0], strict=True))
    assert choose(method.tuning, rule_of(scores.get)).chosen == [*method.cells][1]
