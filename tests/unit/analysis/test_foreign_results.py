"""Tables and pickles of other programs, alone and as methods beside kuiper's runs."""

import json
import pickle
from pathlib import Path

import numpy as np
import pytest
import yaml
from scipy import stats

import kuiper
from kuiper.analysis.loading import load_chosen
from kuiper.cli.plot_input import load_input
from kuiper.errors import KuiperError, RecordError
from tests.support.small_studies import write_run


def write(folder, text, name="theirs.csv"):
    (folder / name).write_text(text)
    return folder / name


def own_run(folder, method, seed, score, dataset="digits", **conf):
    path = write_run(folder / f"{method}-{dataset}-{seed}-{len([*folder.iterdir()])}",
                     {"dataset": {"_name_": dataset}, "seed": seed, "rounds": 20, "aggregator": {"_name_": method}, **conf}, top_1=score)
    config = yaml.safe_load((path / "config.yaml").read_text())
    config["job"]["cell"] = cell = {"method": method, "seed": str(seed)}
    (path / "config.yaml").write_text(yaml.safe_dump(config))
    (path / "job.json").write_text(json.dumps({"final": {"state": "SUCCEEDED"}, "cell": cell}))
    return path


def means(runs, **options):
    return {at: entry.mean for at, entry in kuiper.table(runs, **options).cells.items()}


@pytest.mark.parametrize("text", [
    "seed,round,accuracy\n1,1,60.5\n1,2,71\n2,1,58\n2,2,73.5\n",
    "Round;Seed;Test Accuracy (%);time\n2;2;73,5;9\n1;1;60,5;3\n2;1;71;8\n1;2;58;4\n",
    ",epoch,seed,train_acc,Test/Acc\n0,1,1,0.9,0.605\n1,2,1,0.9,0.71\n2,3,1,0.9,\n3,1,2,0.9,0.58\n4,2,2,0.9,0.735\n",
    "seed,round,top1_acc,note\n1,1,60.5%,a\n1,2,71%,b\n2,1,58%,c\n2,2,73.5%,d\n",
    "Step," + ",".join(f"theirs-seed{seed} - {name}{end}" for seed in (1, 2) for name in ("_step", "test/acc")
                       for end in ("", "__MIN", "__MAX")) + "\n1,0,0,0,60.5,60.5,60.5,0,0,0,58,58,58\n2,1,1,1,71,71,71,1,1,1,73.5,73.5,73.5\n",
], ids=["plain", "spreadsheet", "pandas", "signs", "wandb"])
def test_the_forms_of_a_table_give_the_same_runs(tmp_path, text):
    runs = kuiper.load(write(tmp_path, text))
    assert runs.axes == {"method": ["theirs"], "seed": runs.axes["seed"]}
    by_seed = {runs.axis(run, "seed"): (run.rounds, run.values) for run in runs}
    assert by_seed == {"1": ((1, 2), pytest.approx((60.5, 71))), "2": ((1, 2), pytest.approx((58, 73.5)))}


@pytest.mark.parametrize(("text", "words"), [
    ("name,accuracy\na,70\n", "no column for the round"),
    ("round,client,accuracy\n1,a,70\n1,b,80\n", "has round 1 again.*'client'"),
    ("round,acc,accuracy\n1,70,80\n", "'acc', 'accuracy'"),
    ("round,accuracy,val_accuracy\n1,70,80\n", "'accuracy', 'val_accuracy'"),
    ("epoch,step,batch,val_acc\n0,4,8,60\n1,9,8,70\n0,2,16,50\n1,5,16,65\n", "has round 1 again.*'batch'"),
    ("epoch,step,val_acc\n0,4,60\n,9,70\n", "theirs.csv:3: epoch is empty"),
    ("method,round,acc\nA,1,0.7\nB,1,70\n", "fractions and percent"),
    ("round,acc\n1,170\n", "between 0 and 100"),
    ("round,acc\n1,high\n", "theirs.csv:2: acc"),
    ("round,FedAvg,FedProx\n1,70,80\n", "'FedAvg', 'FedProx'(?s:.*)methods"),
    ("round,FedAvg_acc,FedProx_acc\n1,70,80\n", "'FedAvg_acc', 'FedProx_acc'(?s:.*)methods"),
    ("round,f1\n1,0.7\n", "has no accuracy"),
])
def test_an_ambiguous_table_is_refused_with_its_cause(tmp_path, text, words):
    with pytest.raises(RecordError, match=words):
        kuiper.load(own_run(tmp_path, "Ours", 1, 80.0), write(tmp_path, text))


def test_a_table_joins_the_axes_of_kuiper_s_runs_and_gets_welch_s_test(tmp_path):
    own = [own_run(tmp_path, "Ours", seed, score + seed, dataset)
           for dataset, score in (("digits", 90.0), ("cifar10", 50.0)) for seed in (1, 2, 3)]
    rows = [f"Theirs,{dataset},{seed},{step},{score + 2 * seed - 20 + step},{step * 1000}"
            for dataset, score in (("CIFAR-10", 60), ("Digits", 80)) for seed in (1, 2) for step in (10, 20)]
    runs = kuiper.load(write(tmp_path, "\n".join(["method,Dataset,seed,round,acc,bytes", *rows])), *own)
    cells = kuiper.table(runs).cells
    assert {at: (entry.mean, entry.best) for at, entry in cells.items()} == {
        ("Ours", "digits"): (92, True), ("Ours", "cifar10"): (52, False),
        ("Theirs", "digits"): (83, False), ("Theirs", "cifar10"): (63, True)}
    assert cells["Theirs", "digits"].p_value == pytest.approx(stats.ttest_ind([91, 92, 93], [82, 84], equal_var=False).pvalue)
    assert means(runs, value="rounds_to_target", target=70)["Theirs", "digits"] == 10
    assert means(runs, value="bytes_to_target", target=80)["Theirs", "digits"] == 20_000
    assert kuiper.table(runs, value="time_to_target", target=70).cells["Theirs", "digits"].remark == "not evaluated"
    assert any("Theirs come from another program" in str(note) and "acc as top_1" in str(note) for note in runs.notes)


def test_the_legend_of_a_tie_with_another_program_names_welch_s_test(tmp_path):
    own = [own_run(tmp_path, "Ours", seed, 90.0 + seed) for seed in (1, 2, 3)]
    caption = kuiper.table(kuiper.load(*own, write(tmp_path, "seed,round,acc\n1,20,91.4\n2,20,91.9\n3,20,92.4\n"))).caption
    assert "Welch" in caption and "paired" not in caption


def test_an_axis_that_goes_with_the_dataset_needs_no_column(tmp_path):
    own = [own_run(tmp_path, "Ours", 1, 90.0, dataset, partition={"_name_": split}) for dataset, split in (("digits", "iid"), ("iris", "shards"))]
    runs = kuiper.load(*own, write(tmp_path, "dataset,round,acc\niris,20,70\n"))
    assert runs.cell(runs[-1]) == {"method": "theirs", "dataset": "iris", "partition": "shards"}
    assert "of theirs is unknown" not in " ".join(map(str, runs.notes))


def test_more_seeds_of_another_program_mark_only_its_entry(tmp_path):
    runs = kuiper.load(own_run(tmp_path, "Ours", 1, 90.0), write(tmp_path, "seed,round,acc\n1,20,70\n2,20,80\n"))
    assert [entry.remark for entry in kuiper.table(runs).cells.values()] == ["", ""] and "with 2 seeds" in " ".join(map(str, runs.notes))


@pytest.mark.parametrize("seeds", [(1, 2, 3, 4, 5), (5, 4, 3, 2, 1), (42, 43, 44, 45, 46)])
def test_the_speedup_of_another_program_uses_all_seeds_unpaired(tmp_path, seeds):
    ours, theirs = [6, 6, 7], [6, 6, 7, 16, 16]
    rows = [("Base", seed, end) for seed, end in enumerate(ours, 1)] + [("Other", *each) for each in zip(seeds, theirs, strict=True)]
    lines = [f"{name},{seed},{step},{95 if step >= end else 10}" for name, seed, end in rows for step in range(1, 17)]
    runs = kuiper.load(write(tmp_path, "\n".join(["method,seed,round,acc", *lines])))
    base, other = kuiper.table(runs, baseline={"method": "Base"}, target=90).records()
    interval = stats.ttest_ind(np.log(ours), np.log(theirs), equal_var=False).confidence_interval()
    expected = [stats.gmean(ours) / stats.gmean(theirs), *np.exp(interval)]
    assert [other[f"steps_speedup{end}"] for end in ("", "_low", "_high")] == pytest.approx(expected) and base["steps_speedup"] == 1


def test_seeds_that_stopped_early_count_in_tables_and_curves(tmp_path):
    path = write(tmp_path, "trial,round,acc\n1,1,50\n1,12,91\n2,1,50\n2,15,90\n3,1,40\n3,20,86\n")
    [entry] = kuiper.table(kuiper.load(path)).cells.values()
    [[curve]] = load_input([str(path)], [], False).numbers
    assert (entry.mean, entry.remark, curve.last[0], curve.left_out) == (89, "", 89, ())


@pytest.mark.parametrize(("scores", "losses", "diverged"), [
    ("70,74,nan,nan", "1,1,1,1", 3), ("70,74,10,10", "1,1,inf,NaN", 3), ("nan,nan,nan,nan", ",,,", 1),
    ("70,nan,nan,74", "1,nan,1,1", None), ("70,74,,", "1,1,,", None), ("nan,70,nan,74,nan", "1,1,1,1,1", None),
])
def test_nan_at_the_end_is_divergence_unless_it_marks_rounds_without_an_evaluation(tmp_path, scores, losses, diverged):
    rows = [f"A,{step},{score},{loss}" for step, (score, loss) in enumerate(zip(scores.split(","), losses.split(",")), 1)]
    runs = kuiper.load(write(tmp_path, "\n".join(["method,round,test_acc,test_loss", *rows, "B,4,60,1"])))
    entry = kuiper.table(runs).cells["A", ""]
    assert runs[0].diverged == diverged
    assert (entry.mean, entry.remark, entry.best) == ((None, "diverged", False) if diverged else (74, "", True))


@pytest.mark.parametrize(("row", "expected"), [("88.5,0.8", (88.5, 0.8)), ("0.885,0.008", (88.5, 0.8)), ("0.9%,0.8", (0.9, 0.8))])
def test_another_accuracy_has_the_unit_of_the_score(tmp_path, row, expected):
    [run] = kuiper.load(write(tmp_path, f"round,test_acc,backdoor_acc\n1,{row}\n"), values=["backdoor_acc"])
    assert (run.values[-1], run.evaluations[-1]["backdoor_top_1"]) == expected


@pytest.mark.parametrize("form", [
    "{method}/results_seed{seed}.csv", "{method}/seed{seed}/log.csv",
    "out/{method}/seed_{seed}.csv", "seed={seed}/{method}.csv",
    "{method}/logs/run-seed{seed}.csv",
])
def test_the_whole_path_without_the_seed_names_a_method(tmp_path, form):
    paths = []
    for method, seed, score in [("avg", 1, 70), ("avg", 2, 72), ("prox", 1, 80), ("prox", 2, 82), ("prox", 3, 84)]:
        paths.append(tmp_path / form.format(method=method, seed=seed))
        paths[-1].parent.mkdir(parents=True, exist_ok=True)
        paths[-1].write_text(f"round,acc\n1,{score}\n")
    assert means(kuiper.load(*paths)) == {("avg", ""): 71, ("prox", ""): 82}


def test_files_with_the_same_names_in_two_folders_stay_apart(tmp_path):
    names = ["a/avg", "a/prox", "b/avg", "b/prox"]
    for folder in "ab":
        (tmp_path / folder).mkdir()
    files = [write(tmp_path, f"round,acc\n1,{70 + at}\n", f"{name}.csv") for at, name in enumerate(names)]
    assert means(kuiper.load(*files)) == {(name, ""): 70 + at for at, name in enumerate(names)}


def test_the_values_of_an_axis_are_read_like_the_other_numbers(tmp_path):
    table = write(tmp_path, "alpha;round;accuracy\n0,5;0;40\n5,0E-01;1;52,5\n5,0;1;60\niid;1;70\n")
    assert means(load_chosen([str(table)], axes=["alpha"]), rows="alpha", columns="") == {("0.5", ""): 52.5, ("5", ""): 60, ("iid", ""): 70}


@pytest.mark.parametrize("header", [
    "Epochs,Test accuracy,Top-5 accuracy", "trainer/global_step,acc1,acc5", "epoch,metrics/accuracy_top1,metrics/accuracy_top5",
    "steps,Acc@1,Acc@5",
])
def test_common_headers_give_rounds_and_both_accuracies(tmp_path, header):
    [run] = kuiper.load(write(tmp_path, f"{header}\n7,0.6,0.9\n"))
    assert run.evaluations == ({"round": 7, "top_1": 60, "top_5": 90},)


def test_the_runs_of_a_file_have_its_path_and_no_configuration(tmp_path):
    path = write(tmp_path, "method,seed,round,acc,loss\nA,1,1,60,2\nA,2,1,70,1\nB,1,1,80,3\n")
    runs = kuiper.load(path)
    assert [(run.folder, run.config["conf"]) for run in runs] == [(path, {})] * 3
    assert means(runs, at="best") == {("A", ""): 65, ("B", ""): 80}
    assert {1.5, 3} <= {line.get_ydata()[0] for line in kuiper.plot(runs, y="loss").axes[0].lines}


def test_traffic_in_megabytes_is_read(tmp_path):
    runs = kuiper.load(write(tmp_path, "round,acc,Comm_MB\n1,50,1.5\n2,95,3\n"))
    assert means(runs, value="bytes_to_target", target=90) == {("theirs", ""): 3e6}


def test_marks_do_not_depend_on_the_order_of_two_best_methods(tmp_path):
    scores = {"A": [90, 90.1, 89.9], "B": [80, 100, 90], "C": [85, 85.1, 84.9]}

    def marks(order):
        lines = [f"{name},{seed},1,{score}" for name in order for seed, score in enumerate(scores[name])]
        (path := tmp_path / f"{order}.csv").write_text("\n".join(["method,seed,round,acc", *lines]))
        return {row: (entry.best, entry.like_best) for (row, _), entry in kuiper.table(kuiper.load(path)).cells.items()}

    assert marks("ABC") == marks("BAC")


def test_a_method_without_a_value_on_an_axis_is_compared_in_no_column(tmp_path):
    own = [own_run(tmp_path, "Ours", 1, 90.0, dataset) for dataset in ("digits", "iris")]
    runs = kuiper.load(*own, write(tmp_path, "round,accuracy\n100,95\n"))
    assert means(runs)["theirs", "–"] == 95
    assert "dataset of theirs is unknown" in " ".join(map(str, runs.notes)) and "theirs (100 rounds)" in " ".join(map(str, runs.notes))


def test_equal_names_are_averaged_only_if_they_are_seeds_of_one_program(tmp_path):
    files = [write(tmp_path, f"round,accuracy\n20,{70 + seed}\n", f"FedAvg_seed{seed}.csv") for seed in (2, 3)]
    assert means(kuiper.load(*files)) == {("FedAvg", ""): 72.5}
    assert sorted(means(kuiper.load(own_run(tmp_path, "FedAvg", 1, 90.0), *files)).values()) == [72.5, 90]


def test_studies_that_differ_in_another_setting_say_so(tmp_path):
    runs = kuiper.load(own_run(tmp_path, "A", 1, 90.0, batch_size=8), own_run(tmp_path, "B", 1, 80.0, batch_size=16))
    assert runs.axes["method"] == ["A", "B"] and any("also differ in batch_size" in str(note) for note in runs.notes)


def test_numbered_pickles_of_oort_are_seeds_of_one_method(tmp_path):
    names = [str(own_run(tmp_path, "Ours", 1, 90.0))]
    for name, policy, score in (("theirs1", "FedAvgM", 71.0), ("theirs2", "FedAvgM", 73.5), ("lr0.1", None, 50.0), ("lr0.2", None, 60.0),
                                ("clients10", None, 30.0), ("clients100", None, 40.0)):
        perf = {2: {"round": 2, "top_1: ": score, "clock": 1.0, "loss": 1.0}}
        (tmp_path / name).write_bytes(pickle.dumps({"data_set": "digits", "model": "mlp", "gradient_policy": policy, "perf": perf}))
        names.append(str(tmp_path / name))
    assert means(load_chosen(names)) == {("Ours", ""): 90, ("FedAvgM", ""): 72.25, ("lr0.1", ""): 50, ("lr0.2", ""): 60,
                                        ("clients10", ""): 30, ("clients100", ""): 40}


def test_plot_averages_the_seeds_of_a_table_for_any_metric(tmp_path):
    path = write(tmp_path, "seed,round,acc,test_loss\n1,1,60,2\n1,2,70,1\n2,1,50,3\n2,2,74,2\n")
    [accuracy], [loss] = load_input([str(Path(path))], ["top_1", "loss"], False).numbers
    assert (accuracy.label, accuracy.values, loss.values) == ("theirs", (55, 72), (2.5, 1.5))


def test_a_fraction_reaches_the_target_that_it_equals(tmp_path):
    runs = kuiper.load(write(tmp_path, "round,acc\n1,0.57\n2,0.6\n"))
    assert means(runs, value="rounds_to_target", target=57) == {("theirs", ""): 1}


def test_names_that_differ_only_in_case_get_a_warning(tmp_path, caplog):
    runs = kuiper.load(write(tmp_path, "method,round,acc\nMoon,1,50\nMOON,2,60\n"))
    assert runs.axes["method"] == ["Moon", "MOON"] and "'Moon' and 'MOON'" in caplog.text


def test_the_score_of_a_keras_log_is_the_named_one(tmp_path):
    table = write(tmp_path, "epoch,accuracy,loss,val_accuracy,val_loss\n1,0.99,0.1,0.71,0.9\n")
    [run] = kuiper.load(table, values=["val_accuracy"])
    assert run.evaluations[-1] == {"round": 1, "training_loss": 0.1, "validation_top_1": 71, "validation_loss": 0.9}
    with pytest.raises(RecordError, match="no accuracy"):
        kuiper.load(own_run(tmp_path, "Ours", 1, 80.0), table, values=["val_accuracy"])


@pytest.mark.parametrize(("header", "metrics"), [
    ("loss,accuracy,test_loss,test_accuracy", "training_loss training_top_1 loss top_1"),
    ("loss,val_acc", "training_loss validation_top_1"),
    ("Loss,acc,Valid/Loss", "training_loss top_1 validation_loss"),
    ("test_acc,val_acc,train_acc", "top_1 validation_top_1 training_top_1"),
    ("f1,val_f1,test_acc", "f1 validation_f1 top_1"),
    ("train_loss,valid_loss,accuracy", "training_loss validation_loss top_1"),
    ("loss,accuracy", "loss top_1"),
])
def test_a_column_without_samples_is_read_by_the_columns_beside_it(tmp_path, header, metrics):
    values = dict(zip(metrics.split(), (10, 20, 30, 40), strict=False))
    [run] = kuiper.load(write(tmp_path, f"round,{header}\n1,{','.join(map(str, values.values()))}\n"))
    assert run.evaluations[-1] == {"round": 1, **values}


def test_a_lightning_log_is_led_by_its_validation_score(tmp_path):
    [run] = kuiper.load(write(tmp_path, "epoch,step,train_loss,val_acc\n0,49,0.9,\n0,99,0.7,\n0,99,,0.6\n1,149,0.5,\n1,199,,0.8\n"))
    assert (run.score.name, list(run.values), list(run.rounds)) == ("validation_top_1", [60, 80], [1, 2])


def test_a_log_with_fractions_of_epochs_is_counted_by_its_steps(tmp_path):
    [run] = kuiper.load(write(tmp_path, "epoch,step,loss,eval_accuracy\n0.5,10,1.2,\n0.5,10,,0.45\n1.0,20,0.8,\n1.5,30,,0.75\n"))
    assert [(each["round"], each["validation_top_1"]) for each in run.evaluations if "validation_top_1" in each] == [(10, 45), (30, 75)]
    with pytest.raises(KuiperError, match="fractions in 'epoch'"):
        kuiper.load(write(tmp_path, "epoch,accuracy\n0.5,45\n1.0,66\n"))


def test_a_column_that_a_report_names_tells_runs_apart(tmp_path):
    table = write(tmp_path, "alpha,seed,round,accuracy\n0.1,1,5,60\n0.1,2,5,62\n0.5,1,5,70\n0.5,2,5,74\n")
    assert means(load_chosen([str(table)], axes=["alpha"]), rows="alpha", columns="") == {("0.1", ""): 61, ("0.5", ""): 72}


@pytest.mark.parametrize(("header", "primary", "loss"), [
    ("epoch,grad_norm,loss,eval_loss,eval_accuracy", "validation_top_1", "validation_loss"),
    ("epoch,lr,train_loss,eval_loss,eval_top1", "validation_top_1", "validation_loss"),
    ("epoch,time,train/loss,val/loss,metrics/accuracy_top1", "top_1", "validation_loss"),
    ("round_num,clients,train_loss,test_loss,test_acc", "top_1", "loss"),
])
def test_the_logs_of_common_trainers_are_led_by_their_held_out_accuracy(tmp_path, header, primary, loss):
    [run] = kuiper.load(write(tmp_path, f"{header}\n1,5,0.3,0.9,74\n"))
    assert (run.score.name, run.values[-1], run.evaluations[-1]["training_loss"], run.evaluations[-1][loss]) == (primary, 74, 0.3, 0.9)


def test_a_method_with_an_unknown_attack_is_no_further_attack_for_the_others(tmp_path):
    own = [own_run(tmp_path, "Ours", 1, score, attack={"_name_": attack}) for attack, score in (("alie", 60.0), ("ipm", 80.0))]
    cells = kuiper.table(kuiper.load(*own, write(tmp_path, "round,acc\n20,70\n")), rows="method", columns="", worst_over="attack").cells
    assert [(entry.mean, entry.untried) for entry in cells.values()] == [(60, 0), (70, 2)]


@pytest.mark.parametrize(("text", "name", "curve"), [
    ("round,avg_acc,worst_acc\n5,0.6,0.31\n10,0.85,0.62\n", "top_1", {5: 60, 10: 85}),
    ("round,test_accuracy,noisy_minus_clean_accuracy\n1,0.7,-0.21\n", "top_1", {1: 70}),
    ("round,loss,accuracy,eval_time\n1,0.5,0.8,2.9\n", "top_1", {1: 80}),
    ("round,test_accuracy_mean,test_accuracy_std,mean_client_validation_accuracy_mean\n2,0.704,0.01,0.66\n", "top_1", {2: 70.4}),
    ("round,acc,train_acc,loss,bytes\n1,0.7,99,high,100\n2,0.8,-1,1,100\n", "top_1", {1: 70, 2: 80}),
    ("round,test_loss,lr\n1,0.7,0.1\n", "loss", {1: 0.7}),
    ("round,reward\n1,0.7\n", "reward", {1: 0.7}),
    ("epoch,lr-Adam,step,train_loss,val_acc\n,0.05,0,,\n0,,1,0.68,\n0,,3,,0.7\n,0.005,4,,\n1,,7,,0.78\n", "validation_top_1", {1: 70, 2: 78}),
    ("epoch,step,train_loss,val_acc\n0,1,,0.5\n0,3,0.9,\n0,3,,0.6\n1,5,,0.7\n", "validation_top_1", {1: 50, 3: 60, 5: 70}),
    ("epoch,step,val_acc_epoch,val_acc_step\n,0,,0.1\n0,3,0.6,\n,1,,0.2\n1,7,0.7,\n", "validation_top_1", {1: 60, 2: 70}),
])
def test_other_columns_neither_replace_the_score_nor_refuse_the_file(tmp_path, text, name, curve):
    [run] = kuiper.load(write(tmp_path, text))
    assert (run.score.name, dict(zip(run.rounds, run.values, strict=True))) == (name, curve)


COLUMNS = {"test_acc": 70, "avg_acc": 60, "acc": 50, "Test Loss": 0.5, "noisy_minus_clean_acc": -21, "eval_time": 2.9, "time": 8, "score": 0.25, "lr-Adam": 0.1}


@pytest.mark.parametrize("column", COLUMNS)
def test_an_option_names_any_column(tmp_path, column):
    path = write(tmp_path, f"round,{','.join(COLUMNS)}\n1,{','.join(map(str, COLUMNS.values()))}\n")
    assert means(kuiper.load(path, values=[column]), value=column) == {("theirs", ""): COLUMNS[column]}
    assert load_input([str(path)], [column], False).numbers[0][0].values == (COLUMNS[column],)


def test_a_named_column_is_compared_with_kuiper_s_score_and_must_be_readable(tmp_path):
    path = write(tmp_path, "round,acc,accuracy,bytes\n10,60,65,100\n20,70,75,100\n")
    runs = kuiper.load(own_run(tmp_path, "Ours", 1, 80.0), path, values=["acc"])
    assert means(runs, value="acc") == {("Ours", ""): 80, ("theirs", ""): 70}
    with pytest.raises(RecordError, match="bytes does not grow"):
        kuiper.load(path, values=["acc", "bytes_to_target"])
