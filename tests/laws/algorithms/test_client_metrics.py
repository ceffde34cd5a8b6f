"""Every number equals a plain loop's for the clients' own models, or says whose it is.

The cases are the kind of own model, by the source of test samples. Each checks the metrics of the task, of `metrics` and of
`evaluate`, in the record, the terminal, tables, figures and the DataFrame.
"""

import json
import warnings
from statistics import fmean

import pytest
import torch

import kuiper
from kuiper.analysis.report.clients import spread_grid
from kuiper.analysis.tables import text
from kuiper.display.output import evaluation_text
from kuiper.errors import KuiperError, UsageError
from kuiper.results.caveats import OTHER_MODEL, PERSONAL_DROPPED
from tests.laws import personalised as sites
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.simulating import simulate, ungrouped

ROUNDS, IDS, METRICS = 3, [0, 1, 2], ("top_1", "loss", "brier")


def fn(name, /, **parameters):
    return {"_target_": f"{sites.__name__}.{name}", **parameters}


def federated(name, **parameters):
    return {"algorithm": {name: {"clients_per_round": 3, "overcommit": 1, "local_steps": 4, **parameters}}}


BASE = {"num_workers": 3, "rounds": ROUNDS, "eval_interval": 1, "batch_size": 24, "model": fn("Net"), "self_check": False, "save_model": "none",
        "optimizer": {"sgd": {"lr": sites.LR}}, "task": "classification", "metrics": {"brier": fn("brier")}, **federated("fedavg")}
IN_STATE = {"local_update": fn("keep_own")}
PEERS = {"algorithm": "no_comm", "rounds": None, "steps": 4 * ROUNDS, "eval_interval": 4, "primary_metric": "nodes_mean"}
KINDS = {
    # The job's keys, the plain loop's method, and the metric that alone describes the own models, if there is one.
    "fedavg": ({"primary_metric": "nodes_mean"}, "shared", ""),
    "fedper": (federated("fedper"), "head", ""),
    "fedper with a probe": (federated("fedper") | {"evaluate": fn("prunes")}, "head", ""),
    "ditto": (federated("ditto", proximal_mu=0.1), "ditto", ""),
    "local_only": (federated("local_only"), "alone", ""),
    "fine_tune_steps": ({"fine_tune_steps": 4}, "tuned", ""),
    "send": ({"server_update": fn("keep_weights"), "server_message": fn("send_own")}, "sent", ""),
    "peers": (PEERS, "peers", ""),
    "personal_model with state": (IN_STATE | {"personal_model": fn("loads_own"), "evaluate": fn("tests_only")}, "state", ""),
    "personal_model that trains": ({"personal_model": fn("fine_tunes")}, "tuned", ""),
    "personal_model with received": ({"server_update": fn("keep_weights"), "server_message": fn("own_message"), "personal_model": fn("loads_received")}, "last", ""),
    "personal_model of peers": (PEERS | {"personal_model": fn("fine_tunes")}, "tuned peers", ""),
    "evaluate loads top_1": (IN_STATE | {"evaluate": fn("loads", name="top_1")}, "state", "top_1"),
    "evaluate loads acc": (IN_STATE | {"evaluate": fn("loads", name="acc")}, "state", "acc"),
    "evaluate copies acc": (IN_STATE | {"evaluate": fn("copies", name="acc")}, "state", "acc"),
    "evaluate with state=None": (IN_STATE | {"evaluate": fn("loads_if_given", name="top_1"), "primary_metric": "nodes_mean"}, "state", "top_1"),
    "evaluate adapts top_1": ({"evaluate": fn("adapts", name="top_1")}, "tuned", "top_1"),
    "evaluate adapts acc": ({"evaluate": fn("adapts", name="acc")}, "tuned", "acc"),
}
SOURCES = {
    "test sets": {"dataset": fn("data"), "partition": "natural"},
    "holdout": {"dataset": fn("data", spare=8), "partition": "natural", "client_holdout": 0.25},
    "unowned validation": {"dataset": fn("data", validation="unowned"), "partition": "natural"},
    "client_dataset": {"client_dataset": fn("of_client")},
}


def spec_of(folder, kind, source="test sets", processes=0, **changes):
    folder.mkdir(parents=True, exist_ok=True)
    conf = BASE | KINDS[kind][0] | SOURCES[source] | changes
    return write_spec(folder, "job", {key: value for key, value in conf.items() if value is not None}, processes, allow=["tests.laws"])


def run(folder, *arguments, **changes):
    with ungrouped():
        return simulate(folder / "run", spec=spec_of(folder, *arguments, **changes))


def load(*folders):
    with warnings.catch_warnings(action="ignore"):
        return kuiper.load(*folders)


def split(folder, source="test sets"):
    """Return each site's training and test samples. A job of its own tells which samples are held out."""
    if source != "holdout":
        return ([sites.samples(site, part) for site in IDS] for part in ("train", "test"))
    run(folder / "split", "fedavg", source, rounds=1, evaluate=fn("note_split", path=str(folder / "split.txt")))
    held = dict(map(json.loads, (folder / "split.txt").read_text().splitlines()))
    whole = [(*sites.samples(site, "train", 8), torch.isin(torch.arange(32), torch.tensor(held[site]))) for site in IDS]
    return [(x[~out], y[~out]) for x, y, out in whole], [(x[out], y[out]) for x, y, out in whole]


def plain(method, train):
    """Return the server's model and the clients' own after the last round."""
    if method == "last":  # the weights that each client has sent last
        history = sites.plain("tuned", train, ROUNDS)
        return history[-1][0], history[-2][1]
    server, own = sites.plain(method.removeprefix("tuned "), train, ROUNDS)[-1]
    return server, [sites.train(model, *each) for model, each in zip(own, train)] if method == "tuned peers" else own


def close(value):
    return pytest.approx(value, rel=2e-4)


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("kind", KINDS)
def test_every_number_is_of_the_own_models_or_says_whose_it_is(tmp_path, kind, source):
    _, method, returned = KINDS[kind]
    train, test = split(tmp_path, source)
    server, own = plain(method, train)
    run_dir = run(tmp_path, kind, source)
    evaluations, runs = events(run_dir, "evaluation"), load(run_dir)
    last, frame = evaluations[-1], runs.clients()
    names = [returned] if returned else [*METRICS, *["acc"] * (kind == "personal_model with state")]

    assert ["nodes_each" in each for each in evaluations] == [False] * ROUNDS + [True] and list(frame["client"]) == IDS
    for name in names:
        expected = sites.scores(own, test, name)
        assert last[f"nodes_mean_{name}"] == close(fmean(expected)) and list(frame[name]) == close(expected)
        table = kuiper.table(runs, columns="client", value=name)
        assert [each["mean"] for each in table.records()] == close([*expected, fmean(expected)]) and table.score.label.startswith("client ")
    others = [name for name in METRICS if name not in names]
    assert not any(f"nodes_mean_{name}" in last or name in frame for name in others)

    label, models = ("client accuracy", own) if "top_1" in names else ("server accuracy", [server] * 3)
    assert (runs.score.label, last["score"]["label"]) == (label, label) and label in evaluation_text(last)
    assert runs[0].values[-1] == close(fmean(sites.scores(models, test, "top_1")))
    caveat = runs[0].caveats.get(OTHER_MODEL, "")
    assert bool(caveat) == ("top_1" in others or bool(others and source != "client_dataset"))
    assert not caveat or (returned in caveat and "personal_model" in caveat)

    if source != "client_dataset" and method != "shared":
        validation = [sites.unowned() if source == "unowned validation" else sites.samples(site, "validation") for site in IDS]
        for name in (*names, *others):
            assert last[f"validation_{name}"] == close(fmean(sites.scores(own if name in names else [server] * 3, validation, name)))
            assert ("server" in kuiper.table(runs, value=f"validation_{name}").score.label) == (name in others)

    if "peers" not in method:
        common = test if source == "client_dataset" else [tuple(map(torch.cat, zip(*(sites.samples(site, "test") for site in IDS))))]
        assert last["brier"] == close(fmean(sites.scores([server] * len(common), common, "brier")))
        assert "server brier" in evaluation_text(last)
    if source == "test sets":
        label, table = "brier on the common test set" if "peers" in method else "server brier", kuiper.table(runs, value="brier")
        figure = " ".join(each.get_text() for each in kuiper.plot(runs, y="brier", x="step").findobj(lambda each: hasattr(each, "get_text")))
        assert all(label in shown.lower() for shown in (text(table, "md"), text(table, "latex"), figure))
        assert ("client brier" in str(spread_grid(runs).header)) == (not returned)
        assert sum("nodes_mean_brier" in str(note) for note in table.notes) == (not returned and method not in ("shared", "peers", "tuned peers"))


def scores_in(run_dir):
    return [{key: value for key, value in each.items() if key.startswith(("nodes_", "validation_", "score"))} for each in events(run_dir, "evaluation")]


TRAVELLING = [("fedper", "test sets"), ("personal_model with state", "holdout"), ("personal_model that trains", "client_dataset"),
              ("personal_model of peers", "test sets"), ("evaluate loads acc", "client_dataset")]


@pytest.mark.parametrize("kind, source", TRAVELLING)
def test_real_processes_equal_a_simulation(tmp_path, kind, source):
    real = forked.follow(spec_of(tmp_path / "real", kind, source, 2, clock="virtual"))
    assert scores_in(real) == scores_in(run(tmp_path / "simulated", kind, source))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("kind, source", TRAVELLING)
def test_a_resumed_run_equals_one_without_a_pause(tmp_path, kind, source):
    spec = spec_of(tmp_path, kind, source, checkpoint_interval=1)
    resumed = simulate(simulate(tmp_path / "paused", spec=spec, pause_at=1), spec=spec, resume=True)
    assert events(resumed, "resumed") and scores_in(resumed) == scores_in(simulate(spec=spec))


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("kind", ["personal_model with state", "personal_model that trains"])
def test_a_personal_model_changes_no_training_and_works_in_a_pool(tmp_path, kind):
    pooled, alone = forked.follow(spec_of(tmp_path / "pooled", kind, pool=2, self_check=True), simulate=True), run(tmp_path / "alone", kind)
    without = run(tmp_path / "without", kind, personal_model=None)
    assert scores_in(pooled) == scores_in(alone)
    assert [each["digest"] for each in events(alone, "evaluation")] == [each["digest"] for each in events(without, "evaluation")]


@pytest.mark.parametrize("buffers", ["reestimate", "aggregate"])
def test_a_personal_model_keeps_the_batch_norm_statistics_that_it_loads(tmp_path, buffers):
    own = [sites.normalised().eval() for _ in IDS]
    for node, model in enumerate(own):
        sites.loads_statistics(model, node)
    runs = load(run(tmp_path, "fedavg", model=fn("normalised"), buffers=buffers, personal_model=fn("loads_statistics")))
    assert list(runs.clients()["loss"]) == close(sites.scores(own, list(split(tmp_path))[1], "loss"))


def test_a_model_that_a_client_keeps_has_the_statistics_of_all_its_rounds_or_draws_a_warning(tmp_path, caplog):
    def finished(name, **conf):
        return run(tmp_path / name, "fedavg", model=fn("normalised"), **IN_STATE, **conf)

    default, aggregated = (finished(name, personal_model=fn("loads_own"), buffers=name.strip("_") or None) for name in ("_", "aggregate"))
    assert list(load(default).clients()["loss"]) == list(load(aggregated).clients()["loss"])
    for name, conf in {"blank": {"evaluate": fn("loads", name="top_1")}, "unscored": {}}.items():
        caplog.clear()
        finished(name, buffers="reestimate", **conf)
        assert ("blank BatchNorm" in caplog.text) == bool(conf)


def test_the_servers_model_is_scored_with_the_servers_batch_norm_statistics(tmp_path):
    conf = {"model": fn("normalised"), "buffers": "reestimate", "primary_metric": "nodes_mean"}
    labelled, shared = (events(run(tmp_path / key, "evaluate loads acc", **conf, **{key: None}), "evaluation")[-1] for key in ("metrics", "evaluate"))
    assert labelled["score"]["label"] == "server accuracy" and labelled["nodes_mean"] == close(shared["nodes_mean"])


def test_a_personal_model_that_returns_another_module_is_refused(tmp_path):
    with pytest.raises(KuiperError, match="personal_model.*returns a Net"):
        run(tmp_path, "fedavg", personal_model=fn("returns_copy"))


@pytest.mark.parametrize("kind, primary", [("send", {"brier": "min"}), ("fedavg", {"nodes_mean_brier": "min"}), ("fedper", "nodes_mean_brier")])
def test_a_metric_of_the_users_can_lead_and_stop_a_run(tmp_path, kind, primary):
    train, test = split(tmp_path)
    own = plain(KINDS[kind][1], train)[1]
    target = fmean(sites.scores(own, test, "loss")) * 1.001
    runs = load(run(tmp_path, kind, primary_metric=primary, rounds=9, eval_interval=ROUNDS, stop_at={"nodes_mean_loss": target}))
    assert (runs.score.label, runs.score.lower_is_better, runs[0].rounds[-1]) == ("client brier", True, ROUNDS)
    assert runs[0].values[-1] == close(fmean(sites.scores(own, test, "brier"))) and len(runs.clients()) == 3


@pytest.mark.parametrize("source", ["test sets", "client_dataset"])
def test_a_secondary_metric_that_raises_at_a_client_is_left_out_and_counted(tmp_path, source):
    train, test = split(tmp_path)
    runs = load(run(tmp_path, "fedper", source, metrics={"brier": fn("fails_at_site_1")}))
    last, expected = runs[0].evaluations[-1], sites.scores(plain("head", train)[1], test, "brier")[::2]
    assert (last["nodes_mean_brier"], last["nodes_mean_brier_left_out"]) == (close(fmean(expected)), 1)
    first, second, third, _ = (each["mean"] for each in kuiper.table(runs, columns="client", value="brier").records())
    assert [first, third] == close(expected) and second is None
    assert any("1 of the clients" in str(note) and "brier" in str(note) for note in kuiper.table(runs, value="nodes_mean_brier").notes)


def test_a_table_by_client_ends_with_the_weighted_mean_if_that_leads(tmp_path):
    train, test = split(tmp_path)
    table = kuiper.table(load(run(tmp_path, "fedper", primary_metric="nodes_weighted_mean")), columns="client")
    expected = sites.scores(plain("head", train)[1], test, "top_1")
    assert [each["mean"] for each in table.records()] == close([*expected, fmean(expected, [len(y) for _, y in test])])
    assert table.column_values[-1] == "weighted mean" and any("numbered from 0" in str(note) for note in table.notes)


def test_a_run_has_diverged_if_a_clients_own_model_has(tmp_path):
    [broken] = load(run(tmp_path / "nan", "personal_model that trains", personal_model=fn("breaks_at_site_1")))
    assert broken.diverged == 0
    [unstable] = load(run(tmp_path / "large", "ditto", **federated("ditto", proximal_mu=6 / sites.LR)))
    assert unstable.evaluations[-1]["loss"] < 10 < 1e4 < unstable.evaluations[-1]["nodes_mean_loss"] and unstable.diverged
    [dropped] = load(run(tmp_path / "dropped", "ditto", **federated("ditto", proximal_mu=1e20)))
    assert PERSONAL_DROPPED in dropped.caveats


def test_the_best_model_is_refused_before_a_job_that_scores_with_state(tmp_path):
    with pytest.raises(KuiperError, match="save_model"):
        kuiper.check(spec_of(tmp_path, "personal_model with state", save_model="best"))


def test_the_servers_saved_model_has_no_score_of_the_clients_models_under_its_own_name(tmp_path):
    folder = run(tmp_path, "personal_model with state", dataset=fn("common"), scores=["client_models"], save_model="last")
    assert "top_1" not in json.loads((folder / "ps" / "model.json").read_text())["scores"]


def test_a_metric_that_only_trained_clients_return_is_recorded(tmp_path):
    train, test = split(tmp_path)
    last = events(run(tmp_path, "evaluate loads acc", evaluate=fn("tests_own_if_kept")), "evaluation")[-1]
    assert last["nodes_mean_own_acc"] == close(fmean(sites.scores(plain("state", train)[1], test, "acc"))) and "validation_own_acc" in last


def test_a_default_state_is_filled_so_that_the_clients_own_models_lead(tmp_path):
    [result] = load(run(tmp_path, "evaluate with state=None", primary_metric=None))
    assert result.score.name == "nodes_mean"
    train, test = split(tmp_path)
    assert result.values[-1] == close(fmean(sites.scores(plain("state", train)[1], test, "top_1")))


@pytest.mark.parametrize("kind, label", [("evaluate loads acc", "server accuracy"), ("personal_model with state", "accuracy")])
def test_client_models_on_the_common_set_are_own_models_or_labelled(tmp_path, kind, label):
    train, test = split(tmp_path)
    server, own = plain("state", train)
    [result] = load(run(tmp_path, kind, dataset=fn("common"), scores=["client_models"]))
    common, models = [tuple(map(torch.cat, zip(*test)))] * 3, [server] * 3 if "server" in label else own
    assert (result.score.label, OTHER_MODEL in result.caveats) == (label, "server" in label)
    assert result.values[-1] == close(fmean(sites.scores(models, common, "top_1")))


def test_a_table_says_which_models_and_clients_it_describes(tmp_path):
    few = {"rounds": 1, "scored_clients": 3}
    shared = run(tmp_path / "shared", "fedavg", **few | {"scored_clients": 2})
    own = run(tmp_path / "own", "ditto", **few | federated("ditto", clients_per_round=1))
    notes = " ".join(map(str, kuiper.table(load(shared, own), columns="").notes))
    assert "different kinds of model" in notes and "2 of 3 clients" in notes and "2 of the scored clients never trained" in notes
    assert events(own, "evaluation")[-1]["nodes_untrained"] == 2
    assert "different kinds of model" in " ".join(map(str, kuiper.table(load(shared, own), columns="", value="validation_top_1").notes))
    with pytest.raises(UsageError, match="last evaluation"):
        kuiper.table(load(own), columns="client", at="best")


def test_a_run_that_leads_with_the_servers_model_is_marked_beside_others(tmp_path):
    table = kuiper.table(load(*(run(tmp_path / kind, kind) for kind in ("evaluate loads acc", "fedper"))), columns="")
    assert sorted(each["caveats"] for each in table.records()) == ["", OTHER_MODEL]
    assert any("different kinds of model" in str(note) for note in table.notes)
