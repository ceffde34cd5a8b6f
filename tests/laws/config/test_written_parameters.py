"""A parameter that the spec wrote for a replaced choice reaches the new choice, or `check` asks. It is never lost."""

import itertools
import json
from pathlib import Path

import pytest

import kuiper
from kuiper import registry
from kuiper.cluster.prepare.compose import composed
from kuiper.config.composition import defaults, groups, keys, resolve
from kuiper.config.composition.draft import Draft
from kuiper.config.load import load
from kuiper.config.unused import switched_off, unused_values
from kuiper.spec import schema
from kuiper.spec.schema import InvalidSpec

BASE = {"algorithm": "fedavg", "num_workers": 20, "dataset": "digits", "model": "mlp", "rounds": 5}
ROUTES = ["grid", "method", "together", "option", "argument", "--set", "sweep", "heir", "heir's grid", "appended file", "option over a method"]
WRITTEN = 0.123
FEDERATED = "ditto fedavg fedbn fedbuff feddyn fednova fedper fedprox local_only qfedavg scaffold"
GOSSIP = "d_psgd elastic_gossip gossiping_sgd no_comm robust_gossip"
AGREEING = {
    "aggregator": {"iterations m tau nu absolute start": [], "keep": ["monna nearest_neighbor_average"]},
    "algorithm": {"asynchronous gamma proximal_mu alpha": [], "local_steps local_epochs": [FEDERATED, GOSSIP]},
    "attack": {"target scale distribution limit": [], "eps": ["empire ipm"]},
    "dataset": {
        "normalize test_samples size resize name train test text text_pair features categorical missing label client classes": [],
        "standardise length words tokenizer predict masked path channels_last tags noise": [],
        "root": ["cifar10 cifar100 fashion_mnist mnist"],
    },
    "model": {"dropout channel_dropout depth width embedding layers hidden name": [], "norm": ["cifar_resnet cifar_vgg"]},
    "optimizer": {"lr eps": ["adam adamw"], "momentum": [], "weight_decay": ["adagrad adam anytime rmsprop sgd"]},
    "recipe": {"alpha proximal rho tau": []},
    "schedule": {"factor": ["multistep step"]},
    "server_optimizer": {"lr tau beta1 beta2": ["fedadagrad fedadam fedyogi"], "initial": []},
    "topology": {"directed": []},
    "worker_momentum": {"beta": ["damped undamped"]},
}
"""The parameters whose meaning or scale depends on the choice, with the sets of choices that agree on them."""


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def replacing(route, conf, group, choice):
    """Return a spec and the options of `load` with which its only job has `choice` in place of that of `conf`."""
    base = {"job_name": "j", "mode": "simulate", "job_conf": conf}
    text, argument = f"{group}={json.dumps(choice)}", f"{group}={json.dumps(choice)}".replace('"', "")
    Path("base.yml").write_text(json.dumps(base))
    Path("experiment").mkdir(exist_ok=True)
    Path("experiment/other.yml").write_text(json.dumps({"job_conf": {group: choice}}))
    own = {key: value for key, value in conf.items() if key.partition(".")[0] == group}
    own = own if group in own else {group: "adam"} | own  # The option replaces only a choice that the method makes.
    with_method = base | {"job_conf": {key: conf[key] for key in conf.keys() - own.keys()}, "study": {"methods": {"A": own}}}
    return {
        "grid": (base | {"study": {"grid": {group: [choice]}}}, {}),
        "method": (base | {"study": {"methods": {"A": {group: choice}}}}, {}),
        "together": (base | {"study": {"together": [{group: [choice], "seed": [2]}]}}, {}),
        "option": (base, {"overrides": [text]}),
        "argument": (base, {"arguments": [argument]}),
        "--set": (base, {"axes": [text]}),
        "sweep": (base, {"arguments": [f"{group}=choice({argument.partition('=')[2]})"], "multirun": True}),
        "heir": ({"defaults": ["base"], "job_conf": {group: choice}}, {}),
        "heir's grid": ({"defaults": ["base"], "study": {"grid": {group: [choice]}}}, {}),
        "appended file": (base, {"arguments": ["+experiment=other"]}),
        "option over a method": (with_method, {"overrides": [text]}),
    }[route]


def outcome(route, conf, group, choice):
    """Return the job's parameters and those that `check` asks for, without the checks that refuse most generated jobs."""
    content, options = replacing(route, conf, group, choice)
    spec = load(content, **options)
    [job] = spec.each()
    draft = Draft(job, True)
    defaults.fill_in_defaults(draft, written := keys.sort_keys(draft))
    tree = groups.compose_groups(draft, written.values)
    resolve.resolve(draft, tree, written.values)
    found = tree.conf[group] | {"_name_": draft.choice(group).name}
    try:
        unused_values(spec, [(job, {"conf": tree.conf | {group: found}})])
    except InvalidSpec as error:
        return found, {problem.key.partition(".")[2] for problem in error.problems}
    return found, set()


def parameters(group, name):
    return {key for key in registry.table(group)[name] if not key.startswith("_")}


def agree(group, parameter, pair):
    sets = next((sets for names, sets in AGREEING.get(group, {}).items() if parameter in names.split()), None)
    return sets is None or any(set(pair) <= set(each.split()) for each in sets)


def job_with(group):
    """Return a job_conf whose algorithm uses the group."""
    users = [name for name, conf in registry.table("algorithm").items() if registry.uses(conf, group)]
    return BASE if not users or "fedavg" in users else BASE | {"algorithm": users[0]}


PAIRS = {
    group: [pair for pair in itertools.permutations(registry.table(group), 2) if parameters(group, pair[0]) & parameters(group, pair[1])]
    for group in schema.GROUPS
}
PER_ROW = 30
ROWS = [(group, start) for group, pairs in PAIRS.items() for start in range(0, len(pairs), PER_ROW)]


@pytest.mark.quick("optimizer-0")
@pytest.mark.parametrize("group, start", ROWS)
def test_a_shared_parameter_applies_if_it_means_the_same_and_is_asked_for_otherwise(group, start):
    for index, (old, new) in list(enumerate(PAIRS[group]))[start : start + PER_ROW]:
        shared = parameters(group, old) & parameters(group, new) - ({"clients_per_round"} if new == "local_only" else set())
        route = ROUTES[index % len(ROUTES)]
        found, asked = outcome(route, job_with(group) | {group: {old: dict.fromkeys(shared, WRITTEN)}}, group, new)
        applied = {name for name in shared if found[name] == WRITTEN}
        assert applied == {name for name in shared if agree(group, name, (old, new))}, (route, old, new)
        assert asked == shared - applied - set(switched_off(group, found)), (route, old, new)


def checked(route, conf, group, choice):
    """Return the choice that the job gets after all checks, none of which may warn."""
    content, options = replacing(route, BASE | conf, group, choice)
    lines = []
    [(_, config)] = composed(load(content, **options), True, lines.append)
    assert not lines
    return config["conf"][group]


@pytest.mark.quick(rows=3)
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("written", [{"optimizer": {"adam": {"lr": 0.5}}}, {"optimizer": {"adamw": {"lr": 0.5}}}, {"optimizer": {"lr": 0.5}},
                                     {"optimizer.lr": 0.5}, {"optimizer": "adam", "optimizer.lr": 0.5}, {"optimizer.adam.lr": 0.5}], ids=str)
def test_every_route_keeps_a_parameter_in_every_spelling(route, written):
    assert checked(route, written, "optimizer", "adamw").items() >= {"_name_": "adamw", "lr": 0.5}.items()
    assert checked(route, written, "optimizer", {"adamw": {"beta1": 0.8}}).items() >= {"lr": 0.5, "beta1": 0.8}.items()


@pytest.mark.quick(rows=3)
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("group, old, new, answer, key", [
    ("optimizer", {"sgd": {"lr": 0.5}}, {"adam": {"beta1": 0.8}}, {"adam": {"lr": 0.001}}, "lr"),
    ("optimizer", {"sgd": {"lr": 0.5}}, {"_target_": "torch.optim.RAdam"}, {"_target_": "torch.optim.RAdam", "lr": 0.001}, "lr"),
    ("optimizer", {"_target_": "torch.optim.SGD", "lr": 0.5}, "adam", {"adam": {"lr": 0.001}}, "lr"),
    ("optimizer", {"adam": {"weight_decay": 0.5}}, "adamw", {"adamw": {"weight_decay": 0.001}}, "weight_decay"),
], ids=str)
def test_every_route_asks_and_takes_the_answer(route, group, old, new, answer, key):
    with pytest.raises(InvalidSpec) as raised:
        checked(route, {group: old}, group, new)
    [problem] = raised.value.problems
    assert problem.key == f"{group}.{key}" and "0.5" in problem.message and "0.5" in problem.remedy
    assert checked(route, {group: old}, group, answer)[key] == 0.001


@pytest.mark.parametrize("group", [group for group, pairs in PAIRS.items() if pairs])
def test_a_parameter_without_a_choice_applies_to_every_choice_that_has_it(group):
    for name in sorted({new for _, new in PAIRS[group]} - {"local_only"}):
        parameter = min(parameters(group, name))
        found, asked = outcome("grid", job_with(group) | {group: {parameter: WRITTEN}}, group, name)
        assert (found[parameter], asked) == (WRITTEN, set()), name


def test_a_grid_may_have_choices_that_lack_the_parameter():
    conf = BASE | {"optimizer": {"lr": 0.01, "momentum": 0.9}}
    jobs = kuiper.check({"job_name": "j", "job_conf": conf, "study": {"grid": {"optimizer": ["sgd", "adam"]}}}, simulate=True)
    assert [(job["conf"]["optimizer"]["lr"], job["conf"]["optimizer"].get("momentum")) for job in jobs] == [(0.01, 0.9), (0.01, None)]


@pytest.mark.parametrize("route", ["grid", "option", "heir"])
def test_a_number_a_server_attack_and_a_group_file_follow_the_rule(route):
    steps = {"algorithm": "parameter_server", "rounds": None, "steps": 5}
    assert checked(route, steps | {"worker_momentum": 0.5}, "worker_momentum", "undamped")["beta"] == 0.5
    with pytest.raises(InvalidSpec, match=r"worker_momentum\.beta"):
        checked(route, steps | {"worker_momentum": 0.5}, "worker_momentum", "storm")
    servers = steps | {"algorithm": "byzsgd", "aggregator": "median", "num_servers": 5, "num_byzantine_servers": 1}
    assert checked(route, servers | {"server_attack": {"alie": {"z": 0.5}}}, "server_attack", "little")["z"] == 0.5
    with pytest.raises(InvalidSpec, match=r"server_attack\.scale"):
        checked(route, servers | {"server_attack": {"gaussian": {"scale": 0.5}}}, "server_attack", "random")
    Path("groups/optimizer").mkdir(parents=True)
    Path("groups/optimizer/mine.yaml").write_text("defaults: [adamw, _self_]\nbeta1: 0.7")
    found, asked = outcome(route, BASE | {"optimizer": {"adam": {"lr": 0.5, "beta1": 0.5}}}, "optimizer", "mine")
    assert (found["lr"], found["beta1"], asked) == (0.5, 0.7, set())


@pytest.mark.parametrize("route", [route for route in ROUTES if route != "option over a method"])
@pytest.mark.parametrize("written", [{"aggregator": {"ctma": {"base": {"rfa": {"iterations": 8}}}}},
                                     {"aggregator": "ctma", "aggregator.base": {"rfa": {"iterations": 8}}}], ids=["within", "dotted"])
def test_another_inner_aggregator_is_asked_for(route, written):
    def base(choice):
        content, options = replacing(route, BASE | written, "aggregator.base", choice)
        [(_, config)] = composed(load(content, **options), True)
        return config["conf"]["aggregator"]["base"]

    with pytest.raises(InvalidSpec, match=r"aggregator\.base\.iterations is 8"):
        base("centered_clipping")
    assert base({"centered_clipping": {"iterations": 2}})["iterations"] == 2
    assert base("median")["_name_"] == "median"


@pytest.mark.parametrize("argument", ["optimizer.lr=null", "~optimizer.lr"])
def test_the_answer_may_be_the_default(argument):
    content, _ = replacing("heir", BASE | {"optimizer": {"adam": {"lr": 0.5}}}, "optimizer", "adamw")
    [(_, config)] = composed(load(content, arguments=[argument]), True)
    assert config["conf"]["optimizer"]["lr"] == 0.001
