"""What the reproductions need: the authors' network, CTMA and attackers, other tools' names, and the summary lines."""

import json
import re
from itertools import pairwise, permutations
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from torch.nn import functional as F

from evals.byzfl import byzfl_split
from evals.reproductions import __main__ as reproductions
from evals.reproductions import rechecks, studies, tables
from evals.robust_gossip import masks
from evals.robust_gossip.cliques import cliques
from kuiper import aggregation, attacks, registry
from kuiper.errors import RecordError
from kuiper.models.bucketing_cnn import bucketing_cnn
from tests.reference.simulation import STEPS, N, Simulation, lr

ATTACKERS = [1, 4]
ATTACKED = {"algorithm": "parameter_server", "num_byzantine": 2, "byzantine": ATTACKERS, "attack": "sign_flip"}


@pytest.mark.parametrize("training", [False, True])
def test_the_bucketing_network_is_the_published_one(training: bool) -> None:
    model, x = bucketing_cnn((1, 28, 28), 10).train(training), torch.randn(2, 1, 28, 28)
    w = list(model.parameters())
    assert sum(map(torch.numel, w)) == 1_199_882
    torch.manual_seed(1)
    pooled = F.max_pool2d(F.conv2d(F.conv2d(x, *w[:2]).relu(), *w[2:4]), 2)
    hidden = F.linear(F.dropout2d(pooled, 0.25, training).flatten(1), *w[4:6]).relu()
    expected = F.linear(F.dropout(hidden, 0.5, training), *w[6:])
    torch.manual_seed(1)
    torch.testing.assert_close(model(x), expected)
    assert bucketing_cnn((3, 6, 9), 7)(torch.randn(2, 3, 6, 9)).shape == (2, 7)


def weiszfeld(rows: np.ndarray) -> np.ndarray:
    centre = np.zeros(rows.shape[1])
    for _ in range(3):
        centre = np.average(rows, 0, 1 / np.maximum(np.linalg.norm(rows - centre, axis=1), 0.1))
    return centre


@pytest.mark.parametrize(("base", "reference"), [("median", lambda rows: np.median(rows, 0)), ("rfa", weiszfeld)])
def test_ctma_takes_its_centre_from_mixed_rows_and_trims_the_originals(base: str, reference) -> None:
    def nearest_mean(rows: np.ndarray, point: np.ndarray) -> np.ndarray:
        return rows[np.argsort(np.linalg.norm(rows - point, axis=1))[:9]].mean(0)

    rule, others = aggregation.make({"ctma": {"base": base, "nnm": True}}, f=8), np.zeros(2, bool)
    for seed in range(5):
        rows = np.random.default_rng(seed).normal(size=(17, 6))
        mixed = np.stack([nearest_mean(rows, row) for row in rows])
        expected = nearest_mean(rows, reference(mixed))
        np.testing.assert_allclose(rule(torch.from_numpy(rows)), expected, atol=1e-12)
        others |= [not np.allclose(expected, nearest_mean(one, reference(one))) for one in (rows, mixed)]
    assert others.all(), "these rows do not tell it from plain CTMA, or from CTMA after mixing"
    rows[:8] = np.nan
    np.testing.assert_allclose(rule(torch.from_numpy(rows)), rows[8:].mean(0), atol=1e-12)


@pytest.mark.parametrize("among", ["all", "honest"])
def test_attackers_draw_from_the_whole_training_set(tmp_path: Path, among: str) -> None:
    conf = ATTACKED | {"partition_among": among, "steps": 1}
    usual, whole = (Simulation(tmp_path / data, conf | {"byzantine_data": data}) for data in ("shard", "all"))
    for node in range(N):
        epoch, before = (run.learner.batches.indices(np.array([node]), 1, 35).ravel() for run in (whole, usual))
        if node in ATTACKERS:
            assert sorted(epoch) == list(range(140)) != sorted(before)
        else:
            assert np.array_equal(epoch, before)


@pytest.mark.parametrize(("kind", "fresh"), [("undamped", 1.0), ("damped", 0.1)])
def test_only_honest_workers_keep_momentum(tmp_path: Path, kind: str, fresh: float) -> None:
    run = Simulation(tmp_path, ATTACKED | {"worker_momentum": {kind: {"beta": 0.9, "honest_only": True}}})
    x, momentum = run.start, np.zeros_like(run.starts)
    for step in range(1, STEPS + 1):
        gradients = run.gradients(x, step)
        momentum = 0.9 * momentum + fresh * gradients
        x = x - lr(step) * (np.delete(momentum, ATTACKERS, 0).sum(0) - gradients[ATTACKERS].sum(0)) / N
        np.testing.assert_allclose(run.evaluated[step], x, atol=1e-5)


@pytest.mark.parametrize(
    ("name", "sent"),
    [("SignFlipping", [-4, -5, -6]), ("InnerProductManipulation", [-8, -10, -12]), ("ALittleIsEnough", [8.5, 9.5, 10.5])],
)
def test_the_advice_for_a_name_of_byzfl_gives_its_attack(name: str, sent: list[float]) -> None:
    """ByzFL sends -mean, -2 mean and mean + 1.5 deviations."""
    [advice] = re.findall(r"`(.*?)`", registry.elsewhere("attack", name))
    attack = attacks.make(yaml.safe_load(advice), n=4, f=1)
    assert attack(torch.arange(1.0, 10).view(3, 3))[0].tolist() == pytest.approx(sent)


def test_the_advice_for_every_name_of_byzfl_is_that_of_the_migration_table() -> None:
    page = (reproductions.PAGE.parent / "migrating.md").read_text().partition("## ByzFL")[2]
    rows = [row.split("|")[1:3] for row in page.partition("ByzFL's benchmark file")[0].splitlines() if row[:3] == "| `"]
    assert len(rows) > 10
    for theirs, ours in rows:
        for name, setting in zip(re.findall(r"`(\w+)[^`]*`", theirs), re.findall(r"`(.*?)`", ours), strict=True):
            [(group, value)] = yaml.safe_load(setting).items()
            advice = re.findall(r"`(.*?)`", registry.elsewhere(group, name))[-1]
            assert registry.chosen(group, yaml.safe_load(advice)) == registry.chosen(group, registry.as_list(value)[0])


def test_a_name_that_libraries_use_differently_gets_each_meaning() -> None:
    assert registry.elsewhere("attack", "SignFlippingAttack") == "write `sign_flip`"
    assert registry.elsewhere("attack", "sign_flipping") == "write `ipm: {eps: 1}` or `sign_flip`"


def test_the_split_of_byzfl_sorts_four_fifths_of_the_samples_by_label() -> None:
    labels = np.tile(np.arange(10), 50)
    parts = byzfl_split.split(labels, 10, np.random.default_rng(1), gamma=0)
    assert [len(part) for part in parts] == [40] * 10 and len(set(np.concatenate(parts))) == 400
    ranges = sorted((labels[part].min(), labels[part].max()) for part in parts)
    assert all(before[1] <= after[0] for before, after in pairwise(ranges))
    assert set(labels[np.concatenate(parts)]) == set(range(10))


def test_the_cliques_share_no_digit() -> None:
    labels = np.repeat(np.arange(10), [30] * 5 + [20] * 5)
    parts = cliques(labels, 4, np.random.default_rng(1), iid=False, samples=40)
    assert [set(labels[part] // 5) for part in parts] == [{0}, {0}, {1}, {1}]
    assert len(set(np.concatenate(parts))) == 160


def test_the_mask_experiment_mixes_by_the_published_rule() -> None:
    """x_i + sum over neighbours j of clip(x_j - x_i, 1) / 11, where nodes 0 and 19 hold the bridge."""
    torch.manual_seed(1)
    models = [torch.nn.Linear(6, 2) for _ in range(20)]

    def vectors() -> np.ndarray:
        return np.stack([torch.cat([model.weight.flatten(), model.bias]).detach().numpy() for model in models])

    before = vectors()
    expected, norms = before.copy(), []
    for i, j in permutations(range(20), 2):
        if i // 10 == j // 10 or {i, j} == {0, 19}:
            norms.append(np.linalg.norm(before[j] - before[i]))
            expected[i] += (before[j] - before[i]) * min(1, 1 / norms[-1]) / 11
    masks.gossip(models)
    assert min(norms) < 1 < max(norms)
    np.testing.assert_allclose(vectors(), expected, atol=1e-6)


@pytest.mark.parametrize("page", reproductions.PAGES, ids=lambda page: page.parent.name)
def test_the_page_shows_the_committed_lines(page: Path) -> None:
    assert page.read_text() == reproductions.page(page), "run `python -m evals.reproductions page`"


def study_with(folder: Path, selectors: dict[str, list[float]], seconds: dict[str, float]) -> reproductions.Study:
    """Return a study of two selectors, with a line for each that has scores."""
    (folder / "s.yml").write_text("job_name: s\nmode: simulate\nstudy: {grid: {selector: [random, oort]}}\njob_conf: {seed: 1}")
    lines = [
        {"settings": {"seed": 1, "selector": name}, "scores": scores, "steps": [0, 2, 4], "cpu_seconds": 90,
         "clock": [0, seconds[name], 2 * seconds[name]]}
        for name, scores in selectors.items()
    ]
    (folder / "s.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    return reproductions.Study(folder / "s.yml")


def test_tables_tell_agreement_misses_and_missing_runs(tmp_path: Path) -> None:
    table = tables.Table("", {"selector": "S"}, tables.final, {("random",): (90, 1), ("oort",): (90, 1)})
    seconds = {"random": 1, "oort": 1}
    text = table.text(study_with(tmp_path, {"random": [9, 95, 89.5], "oort": [9, 90, 88]}, seconds))
    assert "| random | 90 | 89.50 | -0.50, agrees | 1 | 1.5 |" in text and "-2.00, **miss**" in text
    assert "| Oort | 90 | not run yet |  | 1 | 0 of 1 |" in table.text(study_with(tmp_path, {"random": [9, 9, 9]}, seconds))


def test_a_recheck_compares_the_cheapest_run_at_every_evaluation(tmp_path: Path) -> None:
    study = study_with(tmp_path, {"random": [9, 50, 60], "oort": [9, 70, 80]}, {"random": 1, "oort": 1})
    dear, cheap = study.lines()
    study.file.write_text(f"{json.dumps(dear)}\n{json.dumps(cheap | {'cpu_seconds': 1})}\n")
    recheck = rechecks.Recheck(tmp_path / "s.yml", tmp_path / "again.jsonl")
    assert [cell.job_conf["selector"] for cell in recheck.missing()] == ["oort"]
    recheck.file.write_text(json.dumps(cheap | {"scores": [9, 73, 79.5], "metric": "top_1", "kuiper": "9.9"}))
    assert not recheck.missing() and "| 80.00 | 79.50 | 3.00 | 9.9 |" in rechecks.table({"s": recheck})


def test_the_target_is_what_every_selector_reaches(tmp_path: Path) -> None:
    study = study_with(tmp_path, {"random": [900, 150, 120], "oort": [900, 120, 100]}, {"random": 3600, "oort": 1800})
    text = tables.TimeToTarget("", {"selector": "S"}).text(study)
    assert "| random | 120.0 | 4 | 2.00 | 1.00 |" in text and "| Oort | 100.0 | 2 | 0.50 | 4.00 |" in text


def test_byzfls_score_averages_seeds_before_it_takes_the_peak() -> None:
    curves = [("a", [90, 10]), ("a", [10, 80]), ("b", [60, 60]), ("b", [50, 70])]
    assert tables.best_under_worst_attack([{"settings": {"attack": a}, "scores": s} for a, s in curves]) == [50]


def test_a_table_without_all_its_records_must_say_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    study_with(tmp_path, {"random": [9, 9, 9]}, {"random": 1})
    monkeypatch.setitem(studies.SUMMARIES, "s", studies.Summary((str(tmp_path / "s.yml"),), ("selector",), studies.diloco))
    (page := tmp_path / "README.md").write_text(f"<!-- table s -->\n| 1 |\n{reproductions.UNRECORDED}\n<!-- end -->")
    assert reproductions.page(page) == page.read_text()
    page.write_text("<!-- table s -->\n| 1 |\n<!-- end -->")
    with pytest.raises(RecordError, match="selector=oort.* has no record"):
        reproductions.page(page)


@pytest.mark.parametrize("name, row", [
    ("backdoors", "| `rlr`, threshold 4 | 82.0 / 2.0 | 82.0 / 2.0 | 82.0 / 2.0 | 82.0 / 2.0 | 82.0 / 2.0 |"),
    ("diloco", "| DiLoCo, H = 20 | 82.0 ± 2.5 | 4 MB | 0.5 MB | 7.0 s |"),
    ("diloco_attacked", "| `average` | diverged with 3 of 3 seeds, by step 60 |\n| `multi_krum` | 82.0 ± 2.5 |"),
    ("diloco_tuning", "| DiLoCo, outer momentum 0.6 | not run | 50.0 |"),
    ("lora", "| FedIT | 1,234 | 4.0 MB | 82.0 ± 2.5 | 2.0 ± 2.5 |"),
    ("personalization", "| `fedbn`, MLP with BatchNorm | 2.0 ± 2.5 | 2.0 ± 2.5 | 2.0 ± 2.5 | +0.0 ± 0.0 |"),
    ("privacy", "| 0.5 | 1.5 | 0.3 | 82.00 ± 2.48 |"),
])
def test_the_tables_of_our_own_studies(name: str, row: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Seeds 1, 2 and 3 as values have the half-width t(2) / sqrt(3) = 4.303 / 1.732 = 2.48."""

    def line(conf: dict) -> dict:
        seed = conf["seed"]
        last = dict.fromkeys(("attack_success_rate", "nodes_mean", "nodes_weighted_mean", "nodes_worst_decile"), seed)
        last |= {"validation_perplexity": 50, "validation_top_1": conf.get("central_dp.clip") == 0.3, "noise_multiplier": 1.5}
        return {"settings": conf, "scores": [10, 80 + seed], "clock": [0, 7], "last": last, "parameters": 1234, "bytes": 4e6,
                "step_bytes": 5e5, "diverged": 20 * seed if conf.get("aggregator") == "average" else None,
                "commit": "0123456789", "cpu": "a CPU", "torch": "2", "cpu_seconds": 60}

    monkeypatch.setattr(reproductions.Study, "lines", lambda study: [line(cell.job_conf) for cell in study.cells])
    text = studies.SUMMARIES[name].text()
    assert row in text and re.search(r"From (\d+) recorded runs of code 01234567: \1.0 CPU minutes", text)
