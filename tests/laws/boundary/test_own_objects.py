"""Clients, peers, servers and aggregators with pairs of habits equal a plain loop in which each has its own objects."""

from contextlib import nullcontext
from functools import partial
from itertools import product

import numpy as np
import pytest

from kuiper.errors import JobFailed, SpecError
from kuiper.results.caveats import recorded
from tests.emulated_gpu import emulated_gpu
from tests.laws import object_habits, ways
from tests.support import forked
from tests.support.jobs import events, write_spec
from tests.support.node_data import full_batches
from tests.support.plain_loop import plain_loop, ring
from tests.support.resuming import forget_last_checkpoint
from tests.support.simulating import simulate, ungrouped


def own(name, module="object_habits", **arguments):
    return {"_target_": f"tests.laws.{module}.{name}", **arguments}


ROUNDS, LR, COHORT = 6, 0.3, {"clients_per_round": 4, "overcommit": 1, "local_steps": 1}
BASE = {"algorithm": {"fedavg": COHORT}, "num_workers": 4, "dataset": own("data", "ways"), "partition": own("in_order", "ways"),
        "model": own("Net"), "task": "classification", "batch_size": 6, "optimizer": {"sgd": {"lr": LR}}, "rounds": ROUNDS,
        "eval_interval": 3, "checkpoint_interval": 3}
FINE_TUNED = {"algorithm": {"fedper": COHORT}, "client_holdout": 0.3, "batch_size": 4, "fine_tune_steps": 1}
WITHOUT_MODEL = ["OwnModule", "Scaler", "Closure", "Containers", "LateTeacher", "Views"]
WITH_MODEL = [*WITHOUT_MODEL, "Scheduler", "ParkedCopy", "Temperature", "GradientHook"]
HABITS = {
    "Client": [*WITH_MODEL, "PastGlobalModels", "Loader", "ViewOfWeights"],
    "Peer": [*WITH_MODEL, "Loader"],
    **dict.fromkeys(("Server", "server_function"), (*WITH_MODEL, "PastGlobalModels")),
    **dict.fromkeys(("Aggregator", "aggregator_function"), WITHOUT_MODEL),
}
PAIRS = [(owner, names[index], names[-1 - index]) for owner, names in HABITS.items() for index in range((len(names) + 1) // 2)]


def conf_of(owner, habits):
    habits = list(habits)
    code = own(owner, owner=own("Owner", habits=habits)) if owner.islower() else own(owner, habits=habits)
    if owner == "Peer":
        return BASE | {"algorithm": "d_psgd", "topology": "ring", "rounds": None, "steps": ROUNDS, "peer_update": code}
    keys = {"client": "local_update", "server": "server_update", "aggregator": "aggregator"}
    return BASE | {keys[owner.lower().removesuffix("_function")]: code}


def run(folder, conf, resume=False):
    with ungrouped():
        return simulate(folder, conf, resume=resume, allow=["tests.laws"])


def last(run_dir, *names):
    return [events(run_dir, "evaluation")[-1][name] for name in names]


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]


def assert_like_plain_loop(run_dir, conf, **settings):
    (x, y), test = (each.tensors for each in ways.data())
    graph = ring(4) if "peer_update" in conf else None
    net = partial(object_habits.Net, conf["model"].get("frozen", False))
    plain = plain_loop(net, full_batches(x, y, ways.in_order(y, 4, None)), conf, rounds=ROUNDS, lr=LR, graph=graph, **settings)
    expected = np.mean([owner.loss(test) for owner in (plain.nodes if graph else [plain.server])])
    assert last(run_dir, "loss") == pytest.approx([expected], abs=2e-6, rel=5e-7)  # float32 has steps of 2e-6 at a loss of 29


def assert_resumes(run_dir, conf):
    whole = last(run_dir, "digest", "loss")
    forget_last_checkpoint(run_dir)
    assert last(run(run_dir, conf, resume=True), "digest", "loss") == whole
    assert [event["step"] for event in events(run_dir, "resumed")] == [3]


@pytest.mark.quick(rows=1)
@pytest.mark.parametrize(("owner", "first", "second"), PAIRS)
def test_a_pair_of_habits_equals_the_plain_loop_and_resumes(owner, first, second, tmp_path, caplog):
    conf = conf_of(owner, [first, second])
    assert_like_plain_loop(run(tmp_path, conf), conf)
    assert_resumes(tmp_path, conf)
    assert not warnings_in(caplog)


@pytest.mark.parametrize("owner", ["Client", "Server"])
@pytest.mark.parametrize("habit", ["PastStateDicts", "Rebinding", "LateRow", "MarkedTensor", "PartOfParameter"])
def test_a_change_that_no_version_counter_shows_stays_with_its_owner(habit, owner, tmp_path):
    conf = conf_of(owner, [habit])
    assert_like_plain_loop(run(tmp_path, conf), conf)
    assert_resumes(tmp_path, conf)


def test_gradients_that_accumulate_on_an_unchanged_tensor_work_on_a_server_and_are_refused_on_clients(tmp_path):
    assert_like_plain_loop(run(tmp_path, conf := conf_of("Server", ["AccumulatedGradient"])), conf)
    with pytest.raises(SpecError) as refused:
        run(tmp_path / "clients", conf_of("Client", ["AccumulatedGradient"]))
    assert refused.value.key == "self_check"


@pytest.mark.parametrize("name", ["with_tensor_options", "with_functional_gradients", "OtherBitGenerator"])
def test_unusual_training_code_equals_the_plain_loop(name, tmp_path):
    conf = BASE | {"local_update": own(name), "model": own("Net", frozen=True), "checkpoint_interval": None}
    assert_like_plain_loop(run(tmp_path, conf), conf)


def test_the_self_check_accepts_an_exact_comparison_with_the_last_weights(tmp_path):
    conf = BASE | {"local_update": own("comparing_weights")}
    assert_like_plain_loop(run(tmp_path, conf), conf)


def test_a_score_at_a_budget_has_the_attributes_of_its_own_round(tmp_path):
    conf = conf_of("Server", ["Temperature"])
    every = run(tmp_path / "every", conf | {"eval_interval": 1})
    first = events(every, "step")[0]
    budget = run(tmp_path / "budget", conf | {"eval_at_bytes": [int(2.5 * (first["bytes_in"] + first["bytes_out"]))]})
    assert [each["loss"] for each in events(budget, "evaluation")] == [events(every, "evaluation")[step]["loss"] for step in (0, 2, 3, 6)]


def test_a_global_model_in_a_global_variable_is_not_overwritten(tmp_path):
    conf = conf_of("Client", ["PastInGlobals"])
    assert_like_plain_loop(run(tmp_path, conf), conf)


def test_state_keeps_the_values_of_an_attribute_that_was_changed_in_place(tmp_path):
    conf = BASE | {"local_update": own("AlsoInState")}
    assert_like_plain_loop(run(tmp_path, conf), conf)


def test_the_arguments_of_a_selector_resume(tmp_path):
    selector = own("selector_function", settings=own("Namespace", first=0))
    conf = BASE | {"algorithm": {"fedavg": COHORT | {"clients_per_round": 1}}, "selector": selector}
    assert_resumes(run(tmp_path, conf), conf)
    assert [each["clients"] for each in events(tmp_path, "step")] == [[step % 4] for step in range(1, ROUNDS + 1)]


def test_objects_that_stay_alive_beside_an_unstorable_one_give_the_same_result(tmp_path):
    conf = conf_of("Client", [*HABITS["Client"], "UnusedIterator"])
    assert_like_plain_loop(run(tmp_path, conf), conf)
    assert_resumes(tmp_path, conf)


@pytest.mark.parametrize("owner", ["Client", "Peer", "Server"])
def test_on_a_gpu(owner, tmp_path):
    conf = conf_of(owner, HABITS[owner][5:])
    with emulated_gpu():
        assert_resumes(run(tmp_path, conf), conf)
    assert_like_plain_loop(tmp_path, conf)


@pytest.mark.parametrize(("owner", "processes"), [("Client", 0), ("Peer", 0), ("Client", 2), ("Server", 1)])
def test_in_a_pool_and_in_processes(owner, processes, tmp_path):
    conf = conf_of(owner, HABITS[owner]) | ({} if processes else {"pool": 2})
    run_dir = forked.Forked(write_spec(tmp_path, "job", conf, processes, allow=["tests.laws"]), simulate=not processes).succeeded()
    assert_like_plain_loop(run_dir, conf)
    log = (run_dir / "ps" / "log").read_text()
    assert processes or ("up to 2" in log and "because" not in log), log


@pytest.mark.parametrize("more", [[], ["UnusedIterator"]], ids=["stored", "alive"])
def test_fine_tuning_for_scores_does_not_change_training(more, tmp_path, caplog):
    conf = conf_of("Client", HABITS["Client"] + more) | FINE_TUNED
    often, once = (last(run(tmp_path / str(each), conf | {"eval_interval": each}), "digest", "loss") for each in (2, ROUNDS))
    assert often == once and not warnings_in(caplog)


def test_a_kept_loader_draws_the_same_transforms_whether_it_is_stored_or_alive(tmp_path):
    common = FINE_TUNED | {"dataset": own("noisy", "client_habits", kind="torch"), "client_holdout": 0, "client_test": "matched"}
    stored, alive = (run(tmp_path / str(len(each)), conf_of("Client", each) | common) for each in (["Loader"], ["Loader", "UnusedIterator"]))
    assert last(stored, "digest") == last(alive, "digest")


def test_fine_tuning_for_scores_reports_an_iterator_that_it_advances(tmp_path, caplog):
    run(tmp_path, conf_of("Client", ["UsedIterator"]) | FINE_TUNED)
    assert "score changes local_update.habits.iterator" in caplog.text


@pytest.mark.parametrize(("line", "gpu"), [("to", False), ("load", False), ("unused", False), ("hook", False), ("cpu", True)])
def test_a_harmless_line_changes_nothing(line, gpu, tmp_path, caplog):
    def outcome(run_dir):
        traffic = {name: each for name, each in events(run_dir, "step")[-1].items() if "bytes" in name}
        assert traffic
        return traffic, last(run_dir, "digest", "loss", "clock")

    common = BASE | {"model": own("Net", frozen=True), "devices": "lognormal", "clock": "virtual"}
    conf, without = (common | {"local_update": own("Harmless", line=each)} for each in (line, "none"))
    with emulated_gpu() if gpu else nullcontext():
        assert outcome(run(tmp_path / "with", conf)) == outcome(run(tmp_path / "without", without))
        assert_resumes(tmp_path / "with", conf)
    assert not warnings_in(caplog)


@pytest.mark.parametrize(("since", "renews"), [(1, False), (3, False), (1, True), (3, True)])
def test_only_a_kept_scheduler_carries_its_rate_over(since, renews, tmp_path, caplog):
    conf = BASE | {"local_update": own("AroundOptimizer", since=since, renews=renews)}
    expected = [LR if renews else LR / 2 ** max(0, step - since) for step in range(1, ROUNDS + 1)]
    assert [each["train_rate"] for each in events(run(tmp_path, conf), "step")] == pytest.approx(expected)
    assert_resumes(tmp_path, conf)
    assert not warnings_in(caplog)


def test_a_kept_scheduler_beside_a_schedule_is_reported(tmp_path, caplog):
    run(tmp_path, BASE | {"local_update": own("AroundOptimizer", since=1, renews=False), "schedule": "cosine"})
    assert ["`schedule`" in each for each in warnings_in(caplog)] == [True]


def optimizer_conf(name, since, peers, decay=1):
    conf = (conf_of("Peer", []) if peers else BASE) | {"local_update": own(name, "optimizer_habits", since=since)}
    return conf if decay == 1 else conf | {"schedule": {"exponential": {"factor": decay}}}


@pytest.mark.parametrize(("since", "peers"), [(1, False), (3, False), (1, True)])
@pytest.mark.parametrize(("name", "decay"), [("OwnScheduler", 1), ("SchedulerFirst", 1), ("Reloads", 1), ("SecondScheduler", 1), ("FirstOptimizer", 0.7)])
def test_a_kept_optimizer_equals_a_plain_loop_with_one_optimizer(name, decay, since, peers, tmp_path, caplog):
    conf = optimizer_conf(name, since, peers, decay)
    assert_like_plain_loop(run(tmp_path, conf), conf, same_optimizer=True, decay=decay)
    assert_resumes(tmp_path, conf)
    assert not warnings_in(caplog)


@pytest.mark.parametrize(("name", "decay"), [("LibraryScheduler", 1), ("FirstOptimizerWithGroup", 0.7)])
def test_an_unstorable_scheduler_and_a_kept_group_have_their_effect(name, decay, tmp_path):
    conf = optimizer_conf(name, 1, False, decay)
    assert_like_plain_loop(run(tmp_path, conf), conf, same_optimizer=True, decay=decay)


@pytest.mark.parametrize(("name", "since", "peers"), [("Assigns", 1, False), ("Assigns", 3, False), ("AssignsAtEnd", 1, False),
                                                      ("AddsGroup", 1, False), ("AddsGroup", 1, True), ("AddsGroupWithRate", 1, False)])
def test_an_optimizer_that_no_later_call_keeps_equals_a_new_one_in_each_round(name, since, peers, tmp_path, caplog):
    conf = optimizer_conf(name, since, peers, 0.7)
    assert_like_plain_loop(run(tmp_path, conf), conf, decay=0.7)
    assert_resumes(tmp_path, conf)
    assert not warnings_in(caplog)


@pytest.mark.parametrize(("name", "momentum"), [("AddsGroupOnce", 0), ("AddsGroup", 0.9)])
def test_a_peer_that_loses_an_added_group_or_its_momentum_is_reported(name, momentum, tmp_path, caplog):
    run(tmp_path, optimizer_conf(name, 1, True) | {"optimizer": {"sgd": {"lr": LR, "momentum": momentum}}})
    assert ["parameter group" in each for each in warnings_in(caplog)] == [True]


def test_a_kept_optimizer_gets_clipping_and_the_terms_of_the_algorithm(tmp_path):
    common = {"algorithm": {"fedprox": COHORT | {"local_steps": 2, "proximal_mu": 0.5}}, "clip_grad_norm": 0.1}
    kept, new = (run(tmp_path / str(since), optimizer_conf("FirstOptimizer", since, False) | common) for since in (1, ROUNDS + 1))
    assert last(kept, "digest") == last(new, "digest")


@pytest.mark.parametrize("conf", [conf_of("Client", ["MovingAverage"]), conf_of("Server", ["MovingAverage"]), BASE | {"server_update": own("KeepsMessages")},
                                  conf_of("Peer", []) | {"peer_update": own("KeepsMessages")}], ids=["client", "server", "clients", "neighbours"])
def test_moving_averages_and_kept_messages_resume(conf, tmp_path, caplog):
    assert_like_plain_loop(run(tmp_path, conf), conf)
    assert_resumes(tmp_path, conf)
    assert not warnings_in(caplog)


def shared(name, **arguments):
    return own(name, "shared_habits", **arguments)


def assert_right_and_quiet(folder, conf, caplog, plain=None):
    assert_like_plain_loop(run(folder, conf), plain or conf)
    assert_resumes(folder, conf)
    assert not warnings_in(caplog) and not recorded(folder / "ps")


OWNER_KEYS = {"Client": "local_update", "Server": "server_update", "Aggregator": "aggregator"}
LINKED = ["OptimizerOverState", "StateDictOfOwnLayer", "ConstructedInState", "WholeState"]


@pytest.mark.parametrize(("owner", "habit"), list(product(OWNER_KEYS, LINKED)))
def test_state_and_attributes_keep_what_they_share(owner, habit, tmp_path, caplog):
    assert_right_and_quiet(tmp_path, BASE | {OWNER_KEYS[owner]: shared(owner, habit=habit)}, caplog)


@pytest.mark.parametrize("name", ["ClientWithIterator", "PersonalBias"])
def test_an_optimizer_over_state_works_beside_other_habits(name, tmp_path):
    conf = BASE | {"local_update": shared(name)}
    assert_like_plain_loop(run(tmp_path, conf), conf)
    assert_resumes(tmp_path, conf)


@pytest.mark.parametrize("route", ["pool", "processes", "gpu"])
def test_an_optimizer_over_state_on_other_routes(route, tmp_path):
    conf = BASE | {OWNER_KEYS[owner]: shared(owner, habit="OptimizerOverState") for owner in ("Client", "Server")}
    if route == "gpu":
        with emulated_gpu():
            assert_resumes(run_dir := run(tmp_path, conf), conf)
    else:
        spec = write_spec(tmp_path, "job", conf | ({"pool": 2} if route == "pool" else {}), 2 * (route != "pool"), allow=["tests.laws"])
        run_dir = forked.Forked(spec, simulate=route == "pool").succeeded()
    assert_like_plain_loop(run_dir, conf)


@pytest.mark.parametrize("name", ["Extrapolates", "LeavesOldMemory"])
def test_a_state_dict_that_the_server_keeps_is_a_view(name, tmp_path, caplog):
    assert_right_and_quiet(tmp_path, BASE | {"server_update": shared(name)}, caplog)


def test_a_state_dict_that_server_message_keeps_is_a_view(tmp_path):
    conf = BASE | {"server_message": shared("SendsView"), "local_update": shared("uses_message")}
    assert_like_plain_loop(run(tmp_path, conf), conf | {"server_message": lambda model: {"bias": model.last.bias.detach()}})
    assert_resumes(tmp_path, conf)


LARGE = {"tensor": 300_000, "array": 300_000, "list": 1000}
"""The rows from which nodes share a buffer."""


@pytest.mark.parametrize(("key", "rows", "kind"), [("local_update", 10_000, "tensor"), ("local_update", 10_000, "array"),
                                                   ("server_update", 10_000, "tensor"), ("server_update", 300_000, "array")])
def test_each_owner_has_its_own_dataset_from_the_arguments(key, rows, kind, tmp_path, caplog):
    function = "replays" if key == "local_update" else "server_replays"
    assert_right_and_quiet(tmp_path, BASE | {key: shared(function, buffer=shared("Buffer", rows=rows, kind=kind))}, caplog)


@pytest.mark.parametrize("kind", LARGE)
def test_clients_may_not_overwrite_a_large_dataset_and_the_remedy_works(kind, tmp_path, caplog):
    with pytest.raises(JobFailed, match=r"overwrites samples in local_update\.buffer\.x") as refused:
        run(tmp_path / "refused", BASE | {"local_update": shared("replays", buffer=shared("Buffer", rows=LARGE[kind], kind=kind))})
    assert "first call" in refused.value.remedy
    assert_right_and_quiet(tmp_path / "own", BASE | {"local_update": shared("CreatesBuffer", rows=LARGE[kind], kind=kind)}, caplog)


@pytest.mark.parametrize(("kind", "rows"), [*LARGE.items(), ("tensor", 10_000)])
def test_a_dataset_that_only_caches_runs_and_resumes(kind, rows, tmp_path, caplog):
    conf = BASE | {"local_update": shared("reads", public=shared("Cache", rows=rows, kind=kind))}
    assert_like_plain_loop(run(tmp_path, conf), conf)
    assert not warnings_in(caplog)
    assert_resumes(tmp_path, conf)


@pytest.mark.parametrize("owner", OWNER_KEYS)
def test_loggers_from_init_change_nothing(owner, tmp_path, caplog):
    conf = BASE | {OWNER_KEYS[owner]: shared(f"Logging{owner}", folder=str(tmp_path / "board"))}
    assert_right_and_quiet(tmp_path / "run", conf, caplog, plain=BASE)


@pytest.mark.parametrize("code", [shared("Scales", early=True), shared("scales", scaler={"_target_": "tests.laws.shared_habits.new_scaler"})],
                         ids=["attribute", "argument"])
def test_the_remedy_for_an_object_of_a_library_works(code, tmp_path):
    with pytest.raises((JobFailed, SpecError)) as refused:
        run(tmp_path / "refused", BASE | {"local_update": code})
    assert "first call" in refused.value.remedy
    conf = BASE | {"local_update": shared("Scales", early=False)}
    assert_like_plain_loop(run(tmp_path / "own", conf), conf)
