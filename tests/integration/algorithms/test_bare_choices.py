"""No built-in choice does nothing, or is crippled, when it is named without parameters.

Every choice trains a small MLP on digits, split by Dirichlet among 20 nodes, and is compared with the plain choice of
its group. A choice that `check` refuses until it gets a parameter passes: it misleads nobody.
"""

import contextlib
import functools
import json
import math
import shutil
from typing import NamedTuple

import pytest
import torch

import kuiper
from kuiper import aggregation, attacks
from kuiper.errors import JobFailed, KuiperError, SpecError
from tests.support.jobs import answered

SEED = 1  # The test sets it.
CRIPPLED = 10  # points of accuracy below the plain choice
RUINED = 40  # accuracy in percent; chance is 10
HARM = 2  # points that an attack must cost
BLUNT = {"ipm 10": {"ipm": {"eps": 10}}, "gaussian": "gaussian"}  # one moderate, one huge; both wreck `average`

# True weaknesses of the methods: (group, choices, kind of flag, reason).
ACCEPTED = [
    ("aggregator", "average average_finite", "ruined", "claims no robustness"),
    ("aggregator", "foolsgold rlr", "ruined", "a backdoor defence that does not limit norms"),
    ("aggregator", "krum medoid fltrust", "crippled", "follows one client, whose labels are skewed"),
    ("aggregator", "flame", "crippled", "drops nearly half of the honest clients by design"),
    ("aggregator", "rlr", "crippled", "honest signs disagree on skewed data; its authors' thresholds are higher still"),
    ("aggregator", "cs_plus clipped_gossip", "ruined", "made for gossip, where it is tested too"),
    ("aggregator", "gts", "crippled in gossip", "on a ring it drops one of a node's two neighbours, by definition"),
    ("aggregator", "flame foolsgold", "backdoor", "attackers with different data and small updates do not look alike"),
    ("pre_aggregator", "bucketing", "ruined", "buckets of 2, as in its paper, double the attackers' share"),
    ("attack", "crash drop zero", "harmless", "a fault, not an adversary"),
    ("attack", "label_flip label_permutation", "harmless", "weak attacks without a parameter"),
    ("attack", "cut echo spoof", "harmless", "made for graphs with a bottleneck, or for particular defences"),
    ("algorithm", "no_comm local_only fedper", "crippled", "nodes with few samples train all or some layers alone"),
    ("algorithm", "fednova", "equal", "it is FedAvg where all clients take equally many steps"),
    ("algorithm", "ditto", "work", "trains two models"),
    ("algorithm", "relay_sgd", "crippled", "delayed models shorten its steps, so it needs a larger learning rate"),
    ("algorithm", "gradient_tracking", "crippled", "needs a smaller learning rate than d_psgd"),
    ("algorithm", "sgp", "equal", "push-sum is plain averaging on an undirected graph"),
    ("algorithm", "parameter_server collectives byzsgd learn", "equal", "without attackers, another way to average the same gradients"),
    ("algorithm", "robust_gossip", "equal", "without attackers it averages, and d_psgd is weaker in the order of its paper"),
    ("local_dp", "gaussian", "crippled", "the price of local noise with 20 clients"),
    ("schedule", "cosine polynomial", "crippled", "halves the mean learning rate of a short run"),
]
SEEDS = (1, 3)
# Weaknesses that pass a threshold with one seed's split: (seed, choices, start of the flag, reason).
NEAR_THRESHOLD = [
    (3, "bulyan foolsgold", "[crippled] synchronous", "drops many honest workers, whose labels are skewed"),
    (3, "dnc", "[ruined]", "one direction does not show attackers that are far in different ones"),
    (3, "arc", "[ruined] synchronous under ipm", "it limits norms, and `average` still follows the attackers' direction"),
    (3, "alie little mimic", "[harmless] federated", "these stay among the honest updates, and local steps make up for them"),
]

ASKS = {
    "algorithm": "choco deep_squeeze diloco", "central_dp": "gaussian", "schedule": "multistep",
    "compressor": "bfloat16 float16 power_sgd qsgd random_k",
}
"""The choices for which `check` may ask for a parameter."""


class Result(NamedTuple):
    accuracy: float  # the mean of the last two evaluations; 0 if the job diverged or failed
    loss: float = math.nan
    bytes: int = 0
    samples: float | None = None  # of one client in one round
    success: float | None = None  # of a backdoor

    def __str__(self):
        return f"{self.accuracy:.1f}" if self.accuracy else "diverges"

    def equals(self, other):
        """Equal up to the order of float32 sums."""
        return abs(self.accuracy - other.accuracy) < 0.05 and math.isclose(self.loss, other.loss, rel_tol=1e-5)


class Refused(Exception):
    """`check` does not accept the job."""


@functools.cache
def simulate(text):
    spec = {"job_name": "bare", "job_conf": json.loads(text)}
    try:
        runs = kuiper.simulate(spec, in_process=True)
        run, steps = runs[0], runs.steps()
        if run.diverged:
            return Result(0)
        work = steps["conditions"].iloc[-1] if "conditions" in steps else None
        samples = work.get("samples") if isinstance(work, dict) else None
        success = run.evaluations[-1].get("attack_success_rate")
        return Result(sum(run.values[-2:]) / 2, run.loss[-1], run.bytes, samples, success)
    except SpecError as error:
        raise Refused(str(error).splitlines()[0]) from None
    except JobFailed:
        return Result(0)
    finally:
        shutil.rmtree("logs", ignore_errors=True)


def train(job, **changes):
    common = {"dataset": {"digits": {"test_samples": 500}}, "model": {"mlp": {"hidden": [32]}}, "partition": "dirichlet"}
    conf = {**common, "num_workers": 20, "seed": SEED, **job, **changes}
    return simulate(json.dumps(conf, sort_keys=True))


def federated(n=20):
    """Uniform weights, so that `average` and the robust aggregators weigh clients alike."""
    fedavg = {"clients_per_round": n, "local_steps": 5, "weighting": "uniform"}
    return {"num_workers": n, "algorithm": {"fedavg": fedavg}, "rounds": 24, "eval_interval": 4}


def stepwise(algorithm, **more):
    return {"algorithm": algorithm, "steps": 72, "eval_interval": 12, **more}


def synchronous(n=20):
    return stepwise("parameter_server", num_workers=n)


FAMILIES = {"federated": federated, "synchronous": synchronous}
GOSSIP = stepwise("robust_gossip", topology={"random_regular": {"degree": 12}}, num_byzantine=4)

# Each test below takes a choice's name, and yields (kind of flag, what was seen).


def against(result, plain, name, where=""):
    if result.equals(plain):
        yield "equal", f"{where}equals {name}"
    elif result.accuracy < plain.accuracy - CRIPPLED:
        yield "crippled", f"{where}{result}, {name} {plain}"


def defence(**choice):
    for family, job in FAMILIES.items():
        plain = train(job(), num_byzantine=4, attack="none", aggregator="average")
        clean = train(job(), num_byzantine=4, attack="none", **choice)
        if clean.accuracy < plain.accuracy - CRIPPLED:
            yield "crippled", f"{family} without attack {clean}, average {plain}"
        for label, attack in BLUNT.items():
            attacked = train(job(), num_byzantine=4, attack=attack, **choice)
            if attacked.accuracy < RUINED:
                idle = " and equals average without attack" if clean.equals(plain) else ""
                yield "ruined", f"{family} under {label} {attacked}{idle}"


def units(aggregator, pre=()):
    """A default that is a length fits only one learning rate and model: scaled updates must give a scaled result."""
    rows = torch.randn(20, 500, generator=torch.Generator().manual_seed(1), dtype=torch.float64) + 1
    rows[16:] = -10 * rows[:16].mean(0)
    rows /= rows[:16].norm(dim=1).median()
    with contextlib.suppress(KuiperError):  # some aggregators run only in a job
        small, large = (aggregation.make(aggregator, f=4, pre=list(pre))(rows * norm) / norm for norm in (0.01, 10))
        if (small - large).norm() > 0.05 * min(small.norm(), large.norm()):
            yield "units", "treats updates of norm 0.01 and of norm 10 differently"


def aggregator(name):
    yield from defence(aggregator=answered(name))
    yield from units(name)
    if name in ("clip_noise", "flame", "fltrust_root", "foolsgold", "rlr"):
        boost = {"boost": 5} if name == "clip_noise" else {}  # model replacement is what clipping is meant to stop
        backdoor = {"backdoor": {"target": 2, "patches": [[0, 0, 2, 1]], **boost}}
        success = train(federated(), num_byzantine=4, attack=backdoor, aggregator=answered(name)).success or 0
        if success > (90 if boost else 50):
            yield "backdoor", f"a {'boosted ' if boost else ''}backdoor succeeds on {success:.0f}%"
    if name in ("clipped_gossip", "cs_plus", "gts"):
        ring = stepwise("robust_gossip", topology="ring", num_byzantine=2, attack="none")
        plain = train(ring, aggregator="average")
        try:
            clean = train(ring, aggregator=name)
        except Refused as refusal:  # Both attackers are beside one node.
            assert "job_conf.f " in str(refusal)
            clean = train(ring, aggregator=name, f=1)
        if clean.accuracy < plain.accuracy - CRIPPLED:
            yield "crippled in gossip", f"ring without attack {clean}, average {plain}, no_comm {train(stepwise('no_comm'))}"
        for label, attack in BLUNT.items():
            if (attacked := train(GOSSIP, aggregator=name, attack=attack)).accuracy < RUINED:
                yield "ruined in gossip", f"gossip under {label} {attacked}"


def pre_aggregator(name):
    """Those that limit norms must protect `average`; those that mix updates come before `median`."""
    rule = "average" if name in ("arc", "clip") else "median"
    yield from defence(aggregator=rule, pre_aggregator=[name])
    yield from units("average", [name])
    if name == "bucketing":
        result = train(federated(), num_byzantine=0, attack="none", aggregator="median", pre_aggregator=[name])
        if result.equals(train(federated(), num_byzantine=0, attack="none")):
            yield "equal", "without attackers, bucketing and median equal average"


def attack(name):
    if name in ("cut", "dissensus", "echo", "spoof"):
        settings, rules = {"gossip": GOSSIP}, ("average", "median")
    else:
        settings = {f"{family} {n // 5} of {n}": {**job(n), "num_byzantine": n // 5} for family, job in FAMILIES.items() for n in (10, 20)}
        blunt = name in ("backdoor", "corrupt_inputs", "empire", "full_gradient_negation", "gaussian", "inf", "nan", "random", "reverse")
        rules = ("average", "median", "multi_krum") if blunt else ("median", "multi_krum", "average")  # the likeliest first
        rules = ("average",) if name in ("crash", "drop", "zero") else rules
    for label, job in settings.items():
        changes = []
        for rule in rules:
            attacked = train(job, aggregator=rule, attack=name)
            changes.append(attacked.accuracy - train(job, aggregator=rule, attack="none").accuracy)
            if changes[-1] <= -HARM or (attacked.success or 0) > 50:
                break
        else:
            yield "harmless", f"{label}: {'/'.join(f'{change:+.1f}' for change in changes)} against {'/'.join(rules)}"


def federated_algorithm(name):
    def job(name):
        written = {} if name == "fedbuff" else {"clients_per_round": 20}
        return {"algorithm": {name: written}, "rounds": 16, "eval_interval": 4}

    personal = {"client_holdout": 0.25} if name in ("ditto", "fedbn", "fedper", "local_only") else {}
    if name == "fedbn":  # It differs from FedAvg only in BatchNorm layers.
        personal["model"] = {"mlp": {"hidden": [32], "norm": "batch"}}
    result, plain = train(job(name), **personal), train(job("fedavg"), **personal)
    yield from against(result, plain, "fedavg")
    if result.samples and not 0.8 < result.samples / plain.samples < 1.25:
        yield "work", f"{result.samples:.0f} samples per client and round reach {result}, fedavg's {plain.samples:.0f} reach {plain}"


def synchronous_algorithm(name):
    yield from against(train(stepwise(name)), train(stepwise("all_reduce")), "all_reduce")


def gossip_algorithm(name):
    graph = {"topology": {"d2": "complete", "relay_sgd": "tree"}.get(name, "ring")}
    result = train(stepwise(name, **({} if name == "no_comm" else graph)))
    plain = train(stepwise("d_psgd", **graph))
    yield from against(result, plain, "d_psgd")
    if name != "d2" and result.equals(train(stepwise({"d_psgd": {"order": "adapt_then_combine"}}, **graph))):
        yield "equal", f"equals d_psgd with order adapt_then_combine, yet scores {result} against bare d_psgd's {plain}"


ALGORITHMS = {
    federated_algorithm: "ditto fedbn fedbuff feddyn fednova fedper fedprox local_only qfedavg scaffold",
    synchronous_algorithm: "byzsgd collectives diloco learn parameter_server",
    gossip_algorithm: "ad_psgd choco d2 deep_squeeze elastic_gossip exact_diffusion gossiping_sgd gradient_tracking no_comm osgp "
    "power_gossip quasi_global relay_sgd robust_gossip sgp",
}


def algorithm(name):
    yield from next(test for test, names in ALGORITHMS.items() if name in names.split())(name)


def compressor(name):
    jobs = ({} if name.endswith("all_reduce") else {"fedavg": federated()}) | {"all_reduce": stepwise("all_reduce")}
    for label, job in jobs.items():
        result, plain = train(job, compressor=name), train(job)
        if result.accuracy < plain.accuracy - CRIPPLED:
            yield "crippled", f"{label} {result}, uncompressed {plain}"
        if result.bytes >= plain.bytes:
            yield "bytes", f"{label} sends {result.bytes / plain.bytes:.2f} times the uncompressed bytes"


def selector(name):
    job = {"algorithm": {"fedavg": {"clients_per_round": 5, "local_steps": 5}}, "rounds": 36, "eval_interval": 6}
    yield from against(train(job, selector=name), train(job, selector="random"), "random")


def setting(key, job, plain):
    def test(name):
        needs = {"optimizer": "anytime"} if name == "mu2" else {}
        yield from against(train(job, **{key: name}, **needs), train(job, **needs), plain)

    return test


GROUPS = {
    "aggregator": (aggregator, aggregation.names()),
    "pre_aggregator": (pre_aggregator, aggregation.pre_names()),
    "attack": (attack, [name for name in attacks.names() if name != "none"]),
    "algorithm": (algorithm, " ".join(ALGORITHMS.values()).split()),
    "compressor": (compressor, ["bfloat16", "float16", "power_sgd", "power_sgd_all_reduce", "qsgd", "random_k", "sign_norm", "top_k"]),
    "selector": (selector, ["fedscale", "kuiper", "oort", "power_of_choice", "round_robin"]),
    "server_optimizer": (
        setting("server_optimizer", federated(), "average"),
        ["fedadagrad", "fedadam", "fedavgm", "fedyogi", "fedyogi_fedscale", "fedyogi_oort"],
    ),
    "local_dp": (setting("local_dp", federated(), "none"), ["gaussian"]),
    "central_dp": (setting("central_dp", federated(), "none"), ["gaussian"]),
    "worker_momentum": (setting("worker_momentum", synchronous(), "none"), ["damped", "mu2", "storm", "undamped"]),
    "schedule": (setting("schedule", synchronous(), "constant"), ["cosine", "exponential", "multistep", "polynomial", "step"]),
}


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(("group", "name"), [(group, name) for group, (_, names) in GROUPS.items() for name in names])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_choice_works_without_parameters(seed, group, name, tmp_path, monkeypatch):
    monkeypatch.setitem(globals(), "SEED", seed)
    monkeypatch.chdir(tmp_path)
    accepted = {kind for other, names, kind, _ in ACCEPTED if other == group and name in names.split()}
    flags = []
    try:
        for kind, seen in GROUPS[group][0](name):
            flags += [] if kind in accepted else [f"[{kind}] {seen}"]
    except Refused as refusal:
        assert name in ASKS.get(group, "").split(), refusal
    known = tuple(start for other, names, start, _ in NEAR_THRESHOLD if other == seed and name in names.split())
    assert not [flag for flag in flags if not flag.startswith(known)]
