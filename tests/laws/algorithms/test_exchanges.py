"""Rounds of several exchanges, and asynchronous clients with state and messages, against plain loops and sums by hand."""

import itertools
import json
import re

import numpy as np
import pytest
import torch
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from kuiper.analysis.setup import anonymous_setup
from kuiper.compat.keys import comparable
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import KuiperError
from kuiper.results.caveats import EXCHANGE_MISSED, MISJUDGED, caveats_in
from kuiper.runtime.cores import Cores
from tests.laws import deciding_servers, exchanging
from tests.laws.deciding_servers import BATCH, CLIENTS, JOB, LR, ROUNDS, SIZES, STEPS, Net, algorithm, data, flat
from tests.laws.exchanging import fn
from tests.laws.own_jobs import weights
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.resuming import forget_last_checkpoint
from tests.support.simulating import simulate, ungrouped

ALLOW, EVERYONE, KBIT_PER_S = ["tests.laws"], list(range(CLIENTS)), 70
FRAME, WEIGHTS = 32 + 4, 4 * 43  # a header and an id
REPORT, UPDATE = FRAME + 8, FRAME + 2 * 8 + WEIGHTS  # with the number of samples, and the loss
SHARDS = list(zip(*(each.split(SIZES) for each in data()[0].tensors)))
TWO = {"algorithm": algorithm(exchanges=2), "local_update": fn("report_then_train"), "server_update": fn("average"), "server_message": fn("mean_gradient")}
THREE = {"algorithm": algorithm(exchanges=3), "local_update": fn("telling"), "server_update": fn("listing"), "rounds": 2}
BUFFERED = {"algorithm": {"fedbuff": {"buffer": 2, "concurrency": CLIENTS, "local_steps": STEPS, "max_staleness": 2}}, "rounds": 3 * ROUNDS,
            "local_update": fn("adapt"), "server_update": fn("weigh_by_rate"), "server_message": fn("boost_for")}
HELD_OUT = {"client_holdout": 0.25}


def attached(part, key, values):
    """A message has two lengths, its outline and one float32 tensor, each padded to 8 bytes."""
    outline = json.dumps(["dict", part, ["dict", key, ["cpu", "float32", [values]]]], separators=(",", ":"))
    return 16 + sum(size + -size % 8 for size in (len(outline), 4 * values))


def seconds(client, batches, moved):
    """Client k takes k + 1 ms per sample for a forward pass, and three times that to train."""
    return 3 * batches * BATCH * (client + 1) / 1000 + 8 * moved / (1000 * KBIT_PER_S)


def loss_of(w, samples):
    vector_to_parameters(w.clone(), (model := Net()).parameters())
    loss = F.cross_entropy(model(samples[0]), samples[1])
    return loss.item(), parameters_to_vector(torch.autograd.grad(loss, list(model.parameters())))


def trained(w, client, offset=0, lr=LR):
    for _ in range(STEPS):
        w = w - lr * (loss_of(w, SHARDS[client])[1] + offset)
    return w


def mean(values, clients):
    return sum(SIZES[client] * each for client, each in zip(clients, values)) / sum(SIZES[client] for client in clients)


# Each loop returns the model, and for each round its clients, its end, and the bytes that the server sends and receives.


def corrected(cohort=lambda step: EVERYONE, shrinks=False, utility=0):
    w, now, rounds = flat(Net().state_dict()), 0, []
    down = [FRAME + WEIGHTS + 12 * shrinks, FRAME + attached("message", "g", 43)]  # Own weights have a length and padding.
    up = [REPORT + attached("upload", "g", 43), UPDATE + utility]
    for step in range(1, ROUNDS + 1):
        clients = cohort(step)
        starts = [w * (1 - shrinks * client / 10) for client in clients]
        own = [loss_of(start, SHARDS[client])[1] for client, start in zip(clients, starts)]
        w = w + mean([trained(start, client, mean(own, clients) - g) - start for client, start, g in zip(clients, starts, own)], clients)
        now += seconds(max(clients), 1, down[0] + up[0]) + seconds(max(clients), STEPS, down[1] + up[1])
        rounds.append((clients, now, len(set(clients)) * sum(down), len(set(clients)) * sum(up)))
    return w, rounds


def buffered(per_client=True, rates=None):
    """A client trains from the model and the message of the round in which it began. A stale one keeps its rate."""
    w, now, rounds, running, counts, stale = flat(Net().state_dict()), 0, [], {}, [0] * CLIENTS, 0
    rates = {} if rates is None else rates
    down, up = FRAME + WEIGHTS + attached("message", "boost", 1), UPDATE + attached("upload", "lr", 1)
    for step in range(1, 3 * ROUNDS + 1):
        idle = [client for client in EVERYONE if client not in running]
        for client in idle:
            running[client] = now + seconds(client, STEPS, down + up), step, w, step / 100 / (1 + per_client * counts[client])
        models, answers = {}, 0
        while len(models) < 2 and running:
            client = min(running, key=lambda client: running[client][0])
            (now, began, start, boost), answers = running.pop(client), answers + 1
            if step - began <= 2:
                rates[client] = 0.9 * rates.get(client, LR) + boost
                models[client], counts[client] = trained(start, client, lr=rates[client]), counts[client] + 1
        w, stale = sum(rates[client] * each for client, each in models.items()) / sum(map(rates.get, models)), stale + answers - len(models)
        rounds.append((sorted(models), now, len(idle) * down, answers * up))
    assert stale
    return w, rounds


def in_turn(step):
    """The three clients that have waited longest, and of equal ones the first."""
    return [[0, 1, 2], [0, 3, 4]][(step - 1) % 2]


METHODS = {
    "state": (TWO, corrected),
    "attributes and a cohort": (TWO | {"local_update": fn("ReportThenTrain"), "algorithm": algorithm(exchanges=2, clients_per_round=3), "selector": "round_robin"},
                                lambda: corrected(in_turn, utility=8)),
    "own weights and repeats": (TWO | {"server_message": fn("shrunk_and_mean_gradient"), "server_select": deciding_servers.fn("fixed", ids=[1, 3, 3])},
                                lambda: corrected(lambda step: [1, 3, 3], shrinks=True)),
    "asynchronous state": (BUFFERED, buffered),
    "asynchronous attributes": (BUFFERED | {"local_update": fn("Adapt"), "server_message": fn("boost")}, lambda: buffered(per_client=False)),
}


@pytest.fixture
def job(tmp_path):
    (tmp_path / "devices.csv").write_text("computation,communication\n" + "".join(f"{i + 1},{KBIT_PER_S}\n" for i in EVERYONE))
    return lambda conf: {key: each for key, each in (JOB | {"devices": {"trace": {"path": str(tmp_path / "devices.csv")}}} | conf).items() if each is not None}


@pytest.fixture
def run(tmp_path, job):
    numbers = itertools.count()

    def run(conf):
        with ungrouped():
            return simulate(tmp_path / str(next(numbers)), job(conf), allow=ALLOW)

    return run


def column(run_dir, name):
    return [each.get(name) for each in events(run_dir, "step")]


def assert_like(loop, run_dir, timed=True):
    w, rounds = loop()
    saved, (clients, ends, sent, received) = weights(run_dir), map(list, zip(*rounds))
    torch.testing.assert_close(flat({name: saved[name] for name in Net().state_dict()}), w, rtol=0, atol=1e-5)
    assert events(run_dir, "evaluation")[-1]["loss"] == pytest.approx(loss_of(w, data()[1].tensors)[0], abs=1e-5)
    assert column(run_dir, "clients") == clients and not caveats_in(run_dir)
    if timed:
        assert (column(run_dir, "bytes_out"), column(run_dir, "bytes_in")) == (sent, received)
        assert column(run_dir, "clock") == pytest.approx(ends)


def warned(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize("name", METHODS)
def test_a_simulation_with_a_resume(name, tmp_path, job, caplog):
    conf, loop = METHODS[name]
    simulate(tmp_path, job(conf | {"self_check": True}), pause_at=3, allow=ALLOW)
    assert_like(loop, simulate(tmp_path, job(conf | {"self_check": True}), resume=True, allow=ALLOW))
    assert [each["step"] for each in events(tmp_path, "resumed")] == [3] and not warned(caplog)


@pytest.mark.parametrize("name", METHODS)
def test_the_pool(name, tmp_path, job, caplog):
    conf, loop = METHODS[name]
    assert_like(loop, simulate(tmp_path, job(conf | {"pool": 2}), pool=Cores(1), allow=ALLOW))
    assert not warned(caplog)


@pytest.mark.parametrize("name", METHODS)
def test_real_processes_and_their_resume(name, tmp_path, job):
    conf, loop = METHODS[name]
    real = forked.Forked(write_spec(tmp_path, "real", job(conf | {"checkpoint_interval": 5, "self_check": True}), 2, allow=ALLOW))
    assert_like(loop, real.succeeded())
    whole, last = weights(real.run_dir), job(conf)["rounds"]
    forget_last_checkpoint(real.run_dir)
    real.resume()
    assert [each["step"] for each in events(real.run_dir, "resumed")] == [last - last % 5]
    torch.testing.assert_close(weights(real.run_dir), whole, rtol=0, atol=0)


def test_the_wall_clock_sends_the_weights_once_each_way(tmp_path, job):
    run_dir = forked.follow(write_spec(tmp_path, "real", job(TWO | {"clock": "wall", "algorithm": algorithm(exchanges=2)}), 1, allow=ALLOW))
    assert_like(corrected, run_dir, timed=False)
    shared = 32 + 4 * CLIENTS  # One frame names all clients of a process.
    assert set(column(run_dir, "bytes_out")) == {2 * shared + WEIGHTS + attached("message", "g", 43)}
    assert set(column(run_dir, "bytes_in")) == {CLIENTS * (REPORT + attached("upload", "g", 43) + UPDATE)}


@pytest.mark.parametrize("conf", [
    {"model": deciding_servers.fn("tied_net"), "algorithm": algorithm("fedprox", overcommit=1, clients_per_round=3)},
    {"algorithm": algorithm("feddyn"), "compressor": {"top_k": {"ratio": 0.3}}},
    HELD_OUT | {"algorithm": algorithm("fedper")},
    HELD_OUT | {"algorithm": algorithm("fedbn"), "model": deciding_servers.fn("tied_net")},
    HELD_OUT | {"algorithm": algorithm("local_only")},
    {"aggregator": "centered_clipping", "attack": "ipm", "num_byzantine": 1},
    {"schedule": {"_target_": "torch.optim.lr_scheduler.ReduceLROnPlateau", "patience": 0, "threshold": 0.9}, "validation": 0.1, "partition": "iid"},
])
def test_training_in_a_report_changes_neither_the_result_nor_the_recorded_work(run, conf):
    [(name, parameters)] = conf.get("algorithm", algorithm()).items()
    one = run(conf | {"local_update": fn("train_in_each"), "server_update": fn("idle")})
    three = run(conf | {"local_update": fn("train_in_each"), "server_update": fn("idle"), "algorithm": {name: parameters | {"exchanges": 3}}})
    scores = [[{key: each.get(key) for key in ("loss", "nodes_mean", "digest")} for each in events(folder, "evaluation")] for folder in (one, three)]
    assert scores[0] == scores[1] and column(one, "conditions") == column(three, "conditions")
    assert column(three, "loss") == [None] * ROUNDS and caveats_in(one) == caveats_in(three)
    assert events(one, "start")[0]["scoring"] == events(three, "start")[0]["scoring"]


@pytest.mark.parametrize(("own_loader", "samples"), [(False, STEPS * BATCH), (True, SIZES[4])])
@pytest.mark.parametrize("grad_mode", [False, True])
def test_a_report_without_gradients_is_charged_forward_passes(run, own_loader, samples, grad_mode):
    run_dir = run({"algorithm": algorithm(exchanges=2), "local_update": fn("report_loss", own_loader=own_loader, grad_mode=grad_mode), "server_update": fn("idle"), "rounds": 1})
    moved = 2 * FRAME + WEIGHTS + REPORT + attached("upload", "l", 1) + UPDATE
    own = [seconds(4, STEPS, moved) + 5 * samples / 1000]
    assert column(run_dir, "client_seconds")[0][4:] == pytest.approx(own, abs=1e-3) and not caveats_in(run_dir)


@pytest.mark.parametrize("slows", [False, True])
def test_the_self_check_finds_a_global_variable_that_changes_the_last_exchange(run, slows, monkeypatch, caplog):
    monkeypatch.setitem(exchanging.SHARED, "calls", 0)
    conf = {"algorithm": algorithm(exchanges=2), "local_update": fn("counting_globally", slows=slows), "server_update": fn("idle"), "rounds": 2}
    found = caveats_in(run(conf | {"self_check": True}))
    assert ["SHARED" in text for text in (*found.values(), *warned(caplog))] == [True, True] * slows
    assert exchanging.SHARED["calls"] == 2 * CLIENTS


def test_a_round_records_the_numbers_of_all_exchanges_and_the_loss_of_the_last(run):
    run_dir = run(THREE | {"primary_metric": {"server_clients_1": "max"}})
    line = events(run_dir, "step")[-1]
    assert [line[name] for name in ("train_in_1", "train_in_2", "train_in_3", "train_exchange", "loss")] == [2, 2, 2, 3, 7]
    assert len({line[f"server_{name}_{exchange}"] for name in ("draw", "own_draw") for exchange in (1, 2, 3)}) == 6
    assert line["server_seconds_1"] < line["server_seconds_2"] < line["server_seconds_3"] == pytest.approx(line["client_seconds"][0], abs=1e-3)
    assert events(run_dir, "evaluation")[-1]["server_clients_1"] == CLIENTS


def test_the_set_up_table_names_the_reports(run):
    shown = [anonymous_setup(str(run(THREE | {"algorithm": algorithm(exchanges=count)})), str) for count in (1, 3)]
    assert "reports" not in shown[0] and re.search(r"reports before training *\| *2", shown[1])


def test_attacks_and_on_nan_act_on_reports(run):
    flipped = run(THREE | {"attack": "sign_flip", "num_byzantine": 1, "byzantine": [4]})
    assert column(flipped, "server_nodes_1") == column(flipped, "server_nodes_2") == [2, 2]
    failing = THREE | {"local_update": fn("telling", fails=[2, 3])}
    line = events(run(failing | {"on_nan": "drop"}), "step")[0]
    assert [line[f"server_clients_{exchange}"] for exchange in (1, 2, 3)] == [5, 4, 5]
    with pytest.raises(KuiperError, match=r"round 1.*\[3\]"):
        run(failing | {"on_nan": "stop"})


def test_a_client_that_goes_offline_is_missing_from_the_later_exchanges(run):
    run_dir = run(THREE | {"availability": {"diurnal": {"share": 0.8}}, "rounds": 40, "devices": {"uniform": {"kbit_per_s": 0.001}}})
    counts = [[line[f"server_clients_{exchange}"] for exchange in (1, 2, 3)] for line in events(run_dir, "step")]
    assert all(first >= second >= third for first, second, third in counts) and any(first > third for first, _, third in counts)
    assert [each[2] for each in counts] == list(map(len, column(run_dir, "clients"))) and not any(column(run_dir, "stragglers"))


def test_the_clients_of_a_process_that_dies_between_exchanges_are_dropped_from_that_round(tmp_path, job):
    conf = job({"algorithm": algorithm(exchanges=2), "local_update": fn("dying", marker=str(tmp_path / "died")), "server_update": fn("idle"), "rounds": 3})
    real = forked.Forked(write_spec(tmp_path, "real", conf, 2, allow=ALLOW, on_failure={"tolerate": 1}))
    assert real.codes == [0, 0, 9], forked.logs(real.run_dir)
    assert column(real.run_dir, "clients") == [EVERYONE, [0, 1], EVERYONE] and column(real.run_dir, "dropped") == [[], [2, 3, 4], []]
    assert column(real.run_dir, "rows") == [5, 2, 5] and "round 2" in caveats_in(real.run_dir)[EXCHANGE_MISSED]


def test_asynchronous_clients_are_scored_with_the_state_of_their_last_counted_update(run):
    rates = {}
    buffered(rates=rates)
    scores = events(run(BUFFERED | {"evaluate": fn("kept_rate"), "scores": ["client_models"], "primary_metric": {"rate": "min"}}), "evaluation")[-1]
    assert scores["rate"] == pytest.approx(np.mean([rates.get(client, LR) for client in EVERYONE]))


@pytest.mark.parametrize(("values", "caveats"), [(0, []), (100, [MISJUDGED])])
def test_an_asynchronous_upload_whose_size_was_misjudged_gives_a_caveat(run, values, caveats):
    conf = BUFFERED | {"local_update": fn("growing", values=values), "server_update": fn("idle"), "server_message": None}
    assert list(caveats_in(run(conf))) == caveats


def test_real_processes_refuse_asynchronous_state_on_the_wall_clock(tmp_path, job):
    conf = job({"algorithm": BUFFERED["algorithm"], "clock": "wall", "local_update": deciding_servers.fn("train_and_keep")})
    real = forked.Forked(write_spec(tmp_path, "real", conf, 1, allow=ALLOW))
    assert real.codes[0] and "`clock: virtual`" in forked.logs(real.run_dir)


def checked(folder, conf):
    return compose(load(write_spec(folder, "job", {key: each for key, each in (JOB | conf).items() if each is not None}, 0, allow=ALLOW), simulate=True), True, "run")


@pytest.mark.parametrize(("conf", "pattern"), [
    (TWO | {"local_update": fn("train_once")}, "local_update.*no `exchange`.*is 2"),
    (TWO | {"local_update": fn("report_then_train", exchange=1)}, "local_update.*own value.*`exchange`"),
    (TWO | {"server_update": fn("with_default")}, "server_update.*own value.*`exchange`"),
    (TWO | {"local_update": None}, "exchanges.*local_update"),
    (TWO | {"server_update": None}, "exchanges.*server_update"),
    (TWO | {"deadline": 5}, "exchanges.*deadline"),
    (TWO | {"local_dp": "gaussian"}, "exchanges.*local_dp"),
    (TWO | HELD_OUT | {"fine_tune_steps": 2}, "exchanges.*fine_tune_steps"),
    (TWO | {"algorithm": {"fedbuff": {"exchanges": 2}}}, "exchanges.*fedbuff.*fedavg"),
    (TWO | {"algorithm": algorithm(exchanges=0)}, "exchanges.*0"),
    (BUFFERED | {"clock": "wall"}, "server_message.*wall clock.*clock: virtual"),
])
def test_check_refuses(tmp_path, conf, pattern):
    with pytest.raises(KuiperError, match=f"(?s){pattern}"):
        checked(tmp_path, conf)


@pytest.mark.parametrize(("conf", "key", "pattern"), [
    (THREE | {"server_update": fn("stepping")}, "server_update", "head.bias.*exchange 1"),
    (THREE | {"server_message": fn("always_sending")}, "server_message", "`send`.*exchange 2"),
    (THREE | HELD_OUT | {"algorithm": algorithm("fedper", exchanges=3), "evaluate": deciding_servers.fn("score")}, "algorithm.private_layers", "first exchange"),
    (TWO | {"selector": "oort"}, "local_update", "no loss"),
])
def test_a_fault_stops_the_job_with_its_key(run, conf, key, pattern):
    with pytest.raises(KuiperError, match=f"(?s){pattern}") as raised:
        run(conf)
    assert raised.value.key == key and raised.value.remedy


def test_one_exchange_is_the_job_without_the_key(tmp_path, run):
    plain, one = (checked(tmp_path, {"algorithm": algorithm(**more)})["conf"] for more in ({}, {"exchanges": 1}))
    assert plain == one and not {"exchanges", "_beside_"} & {*plain["algorithm"], *comparable(plain)["algorithm"]}
    assert comparable(checked(tmp_path, TWO)["conf"])["algorithm"]["exchanges"] == 2
    assert column(run(THREE | {"algorithm": algorithm()}), "train_exchange") == [1, 1]


@pytest.fixture
def subclass(tmp_path, job):
    def subclass(name, lines, conf, **parameters):
        (tmp_path / "groups" / "algorithm").mkdir(parents=True)
        (tmp_path / "groups" / "algorithm" / "mine.yaml").write_text(f"defaults: [fedavg, _self_]\n_target_: tests.laws.exchanging_subclasses.{name}\n{lines}\n")
        with ungrouped():
            return simulate(tmp_path, job(conf | {"algorithm": algorithm("mine", **parameters)}), allow=ALLOW)

    return subclass


@pytest.mark.parametrize(("lines", "parameters"), [("exchanges: 2", {}), ("", {"exchanges": 2}), ("_beside_: [exchanges, note]\nnote: 1", {"exchanges": 2})])
def test_a_subclass_has_exchanges_without_getting_the_key(subclass, lines, parameters):
    assert_like(corrected, subclass("Strict", lines, TWO, **parameters))


@pytest.mark.parametrize("lines", ["exchanges: 1", "exchanges: 3", ""])
def test_a_subclass_with_its_own_parameter_of_that_name_is_refused(subclass, lines):
    with pytest.raises(KuiperError, match="(?s)algorithm.exchanges.*not passed to .*Owning.*rename"):
        subclass("Owning", lines, {"rounds": 1})


def test_a_subclass_that_takes_the_key_out_of_beside_gets_its_value(subclass):
    assert column(subclass("Owning", "_beside_: []\nexchanges: 3", {"rounds": 1}), "own") == [3]


def test_a_subclass_that_asks_its_clients_itself_is_refused(subclass):
    with pytest.raises(KuiperError, match="Asking.*ask_cohort"):
        subclass("Asking", "exchanges: 2", TWO)
