"""A twin gets the built-in's score, time and bytes, or kuiper prints the lines that make them equal.

The clients are unequal and non-IID, the model has BatchNorm, the devices differ, and no inferred setting is written.
"""

import re
from typing import NamedTuple

import pytest
import yaml

from kuiper import registry
from kuiper.analysis.notes import collect
from kuiper.analysis.runs import load_runs
from kuiper.cluster.prepare.compose import composed
from kuiper.config import inline
from kuiper.config.compose import dump
from kuiper.config.load import load
from kuiper.record.metrics import read_metrics
from kuiper.results.notes import NUMBERS
from kuiper.runtime.process import Process
from kuiper.spec.schema import VALUES
from tests.combinations import own, twins
from tests.support import layerwise, own_parts

COMMON = {"num_workers": twins.CLIENTS, "dataset": twins.DATA, "partition": {"dirichlet": {"alpha": 0.5, "min_samples": 8}}, "batch_size": 8,
          "model": {"mlp": {"hidden": [8], "norm": "batch"}}, "optimizer": {"sgd": {"lr": 0.1}}, "devices": "lognormal"}
COHORT = {"clients_per_round": 3, "local_epochs": 1}
FEDAVG = {"algorithm": {"fedavg": COHORT}, "rounds": twins.ROUNDS}
GOSSIP = {"algorithm": "d_psgd", "topology": "ring", "steps": 4}
SERVER = {"algorithm": "parameter_server", "steps": 4}
DILOCO = {"algorithm": {"diloco": {"local_steps": 2}}, "steps": 4}
SERVERS = {"algorithm": {"byzsgd": {"asynchronous": False, "gather_period": 2}}, "steps": 4, "aggregator": "median", "num_servers": 4, "num_byzantine_servers": 1}
ATTACKED = FEDAVG | {"num_byzantine": 1}
ORDER, WEIGHTING = "algorithm.order: adapt_then_combine", "algorithm.weighting: uniform"
REESTIMATED = {"buffers": "reestimate"}  # Only `average` itself takes the mean of the running statistics.
NO_OWN_CODE = {"central_dp"}  # `check` refuses a mechanism that the accountant does not know.


def mine(function, **keys):
    return {"_target_": f"{function.__module__}.{function.__name__}", **keys}


class Twin(NamedTuple):
    """Two values of a key.

    Attributes:
        own: an inline object, or the target of a group file that inherits from the built-in choice.
        lines: those that `check` must print.
        late: those that only the runs can show.
        also: further keys with a value for each of the two jobs.
        compute_factor: by which the own step computes more.
    """

    key: str
    built_in: object
    own: object
    lines: tuple[str, ...] = ()
    job: dict = FEDAVG
    late: tuple[str, ...] = ()
    also: dict = {}
    compute_factor: float = 1


TWINS = {
    "model": Twin("model", COMMON["model"], mine(twins.model)),
    "dataset": Twin("dataset", twins.DATA, mine(twins.dataset)),
    "client_dataset": Twin("client_dataset", None, mine(twins.client_dataset), also={"partition": [COMMON["partition"], "natural"]}),
    "partition": Twin("partition", COMMON["partition"], mine(twins.partition)),
    "loss": Twin("loss", "cross_entropy", {"_target_": "torch.nn.CrossEntropyLoss"}),
    "optimizer": Twin("optimizer", COMMON["optimizer"], {"_target_": "torch.optim.SGD", "lr": 0.1}),
    "server_optimizer": Twin("server_optimizer", "average", {"_target_": "torch.optim.SGD", "lr": 1}),
    "schedule": Twin("schedule", "cosine", mine(twins.cosine)),
    "train_step": Twin("train_step", None, mine(twins.train_step)),
    "train_step with a server": Twin("train_step", None, mine(twins.train_step), (), SERVER),
    "train_step in eval mode": Twin("train_step", None, mine(twins.predicting_step), (), GOSSIP, compute_factor=1.33),
    "local_update": Twin("local_update", None, mine(twins.local_update)),
    "local_update in gossip": Twin("local_update", None, mine(twins.local_update), job=GOSSIP),
    "local_update in diloco": Twin("local_update", None, mine(twins.local_update), job=DILOCO),
    "local_update with global_model": Twin("local_update", None, mine(twins.fedprox, mu=0.5),
                                           also={"algorithm": [{"fedprox": COHORT | {"proximal_mu": 0.5}}, {"fedavg": COHORT}]}),
    "evaluate": Twin("evaluate", None, mine(own.evaluate, task="classification", name="classification cross_entropy")),
    "personal_model": Twin("personal_model", None, mine(own.personal_model), job=FEDAVG | {"client_holdout": 0.25}),
    "personal_model in gossip": Twin("personal_model", None, mine(own.personal_model), job=GOSSIP),
    "metrics": Twin("metrics", None, {"top_1": mine(own.metric, task="classification")}),
    "server_update": Twin("server_update", None, mine(own.weighted_mean)),
    "server_message": Twin("server_message", None, mine(twins.server_message)),
    "server_message with send": Twin("server_message", None, mine(twins.sending_message)),
    "server_select": Twin("server_select", None, mine(twins.server_select), job=FEDAVG | {"algorithm": {"fedavg": COHORT | {"clients_per_round": 2}}}),
    "peer_update": Twin("peer_update", None, mine(twins.peer_update), (ORDER,), GOSSIP),
    "aggregator": Twin("aggregator", "average", mine(twins.mean), (WEIGHTING,), FEDAVG | REESTIMATED),
    "aggregator with samples": Twin("aggregator", "average", mine(twins.weighted_mean), job=FEDAVG | REESTIMATED),
    "aggregator with a server": Twin("aggregator", "average", mine(twins.mean), job=SERVER | REESTIMATED),
    "robust aggregator": Twin("aggregator", "median", mine(own_parts.median)),
    "pre_aggregator": Twin("pre_aggregator", None, mine(twins.unchanged), (WEIGHTING,), FEDAVG | REESTIMATED),
    "attack": Twin("attack", {"ipm": {"eps": 0.5}}, mine(own_parts.ipm, eps=0.5), job=ATTACKED),
    "attack on labels": Twin("attack", "label_flip", mine(own_parts.flip, _acts_on_="labels"), job=ATTACKED),
    "attack with model": Twin("attack", {"ipm": {"eps": 0.5}}, mine(twins.ipm_on_models), job=ATTACKED),
    "attack by training": Twin("local_update", None, mine(twins.flipping_update), job=ATTACKED, also={"attack": ["label_flip", "none"]}),
    "backdoor trigger": Twin("attack", {"backdoor": {"patches": [[0, 0, 2, 3]], "color": 2}}, {"backdoor": {"trigger": mine(twins.patch)}},
                             job=ATTACKED | {"dataset": "digits"}),
    "server_attack": Twin("server_attack", "sign_flip", mine(own_parts.negate, _acts_on_="rows"), job=SERVERS),
    "compressor": Twin("compressor", "bfloat16", mine(twins.Bfloat16)),
    "selector": Twin("selector", "round_robin", mine(twins.round_robin), job=FEDAVG | {"algorithm": {"fedavg": COHORT | {"clients_per_round": 2}}}),
    "algorithm": Twin("algorithm", FEDAVG["algorithm"], twins.Algorithm),
    "task": Twin("task", "classification", twins.Task),
    "topology": Twin("topology", "ring", twins.ring, job=GOSSIP),
    "devices": Twin("devices", "lognormal", twins.devices),
    "availability": Twin("availability", {"diurnal": {"share": 0.8}}, twins.availability),
    "local_dp": Twin("local_dp", "gaussian", twins.LocalPrivacy, job=FEDAVG | REESTIMATED),
    "worker_momentum": Twin("worker_momentum", "damped", twins.Momentum, job=SERVER),
}


def lines_in(texts):
    return sorted(line for text in texts for line in re.findall(r"write `?([^`]+)`? in job_conf", str(text)))


def compare(twin, folder, pasted=()):
    """Run both jobs as a study. Return the lines that `check` prints, those in the notes, and the results of each job."""
    folder.mkdir()
    value = twin.own
    if callable(value):
        name, parameters = registry.split(twin.built_in)
        (group := folder / "groups" / twin.key).mkdir(parents=True)
        (group / "twin.yaml").write_text(yaml.safe_dump({"defaults": [name, "_self_"], **mine(value), **parameters}))
        value = "twin"
    axes = {twin.key: [twin.built_in, value], **twin.also}
    conf = {key: each for key, each in (COMMON | twin.job).items() if key not in axes}
    spec = {"job_name": "twins", "mode": "simulate", "allow": ["tests"], "log_path": str(folder), "study": {"together": [axes]}, "job_conf": conf}
    (folder / "conf.yml").write_text(yaml.safe_dump(spec, sort_keys=False) + "".join(f"  {line}\n" for line in pasted))
    warnings, run_dirs = [], [folder / "built-in", folder / "own"]
    for (_, config), run_dir in zip(composed(load(folder / "conf.yml"), True, warnings.append), run_dirs, strict=True):
        (run_dir / "ps").mkdir(parents=True)
        (run_dir / "config.yaml").write_text(dump(config))
        process = Process(config, run_dir, 0)
        with process.recorder:
            process.run()
    return lines_in(warnings), lines_in(collect(load_runs(run_dirs), NUMBERS)), *map(results, run_dirs)


def results(run_dir):
    events = read_metrics(run_dir / "ps" / "metrics.jsonl")
    last = [each for each in events if each["event"] == "evaluation"][-1]
    traffic = sum(value for each in events if each["event"] == "step" for name, value in each.items() if name.startswith("bytes"))
    assert traffic and last["clock"]
    return {"top_1": last.get("top_1"), "loss": last["loss"], "clock": last["clock"], "bytes": traffic}


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("twin", TWINS.values(), ids=TWINS)
def test_a_twin_equals_the_built_in_or_the_printed_lines_make_it_so(twin, tmp_path):
    checked, noted, built_in, ours = compare(twin, tmp_path / "as written")
    assert (checked, noted) == (sorted(twin.lines), sorted(twin.lines + twin.late))
    if noted:
        assert ours != pytest.approx(built_in, rel=1e-5), "a difference without effect was reported"
        checked, noted, built_in, ours = compare(twin, tmp_path / "pasted", noted)
        assert not checked and not noted
    assert ours == pytest.approx(built_in | {"clock": twin.compute_factor * built_in["clock"]}, rel=1e-5)


@pytest.mark.parametrize(("job", "length"), [(FEDAVG, "local_steps"), (FEDAVG, "local_epochs"), (GOSSIP, "local_steps")])
def test_a_loop_over_epochs_gets_the_time_and_bytes_of_as_many_built_in_steps(job, length, tmp_path):
    """The scores differ, because each pass of the function repeats the same batches."""
    name, parameters = ("fedavg", {"clients_per_round": 3}) if job is FEDAVG else ("d_psgd", {})
    algorithms = [{name: parameters | {length: count}} for count in (3, 1)]
    job = job | {"partition": mine(layerwise.sized)}  # Whole batches: the function would train on a padded one in every pass.
    twin = Twin("local_update", None, mine(twins.local_update, epochs=3), job=job, also={"algorithm": algorithms})
    checked, noted, built_in, ours = compare(twin, tmp_path / "study")
    assert not checked and not noted
    assert (ours["clock"], ours["bytes"]) == pytest.approx((built_in["clock"], built_in["bytes"]))


def test_every_place_that_takes_the_users_code_has_a_twin():
    groups = {each.name for each in registry.GROUPS.iterdir() if each.is_dir()}
    keys = {name for name, key in VALUES.items() if "_target_" in key.doc}
    assert {*inline.GROUPS, *groups, *keys} - {twin.key for twin in TWINS.values()} == NO_OWN_CODE
