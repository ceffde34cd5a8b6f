"""Checks of central differential privacy: settings that would void its guarantee are refused."""

from collections.abc import Callable, Iterator
from importlib.util import find_spec
from typing import Any

from kuiper import registry
from kuiper.config.sizes import has_batch_norm
from kuiper.errors import SpecError
from kuiper.privacy.accountant import epsilon_of, noise_for
from kuiper.registry import Conf
from kuiper.spec.schema import shown

SMALLEST_NOISE = 0.01
"""Below it epsilon is in the thousands, and the accountant overflows."""
ONLY: dict[str, tuple[tuple[Any, ...], str]] = {
    "algorithm.overcommit": ((1,), "keeping the first updates lets one client displace another"),
    "algorithm.weighting": (("uniform",), "a weight would let one client move the sum by more than clip"),
    "selector": (("random",), "the accountant assumes that each client is sampled independently, at one rate"),
    "attack.forced": ((None,), "attackers are sampled independently, like all clients"),
    "aggregator": (("average",), "the noise is calibrated to a sum, and one client can change another aggregate more"),
    "pre_aggregator": (([],), "it lets one client change the updates of others"),
    "availability": (("always",), "one client changes the length of a round, and so who is online in the next"),
    "deadline": ((None,), "one client can delay others past the deadline"),
    "on_nan": ((None, "drop"), "stopping reveals one client's update; a non-finite update counts as zero anyway"),
    "on_divergence": (("go_on",), "stopping depends on the training loss, which has no noise"),
    "save_model": (("last", "none", None), "the best model is chosen by scores that have no noise"),
    "local_dp": (("none",), "each records an epsilon of its own, with another meaning"),
}
"""Key: the values that `central_dp` allows, and the reason against all others."""


def mechanism(conf: Conf) -> Conf | None:
    """Return the job's choice of `central_dp`; None without one."""
    choice = conf.get("central_dp")
    return choice if choice and choice["_name_"] != "none" else None


def noise_source(conf: Conf) -> str | None:
    """Return the source of a job's privacy noise, "seed" or "system"; None for a job without any."""
    for choice in (conf.get("central_dp") or {}, conf.get("local_dp") or {}):
        if choice.get("noise") or choice.get("epsilon"):
            return str(choice.get("randomness", "seed"))
    return None


def ask_for_buffers(conf: Conf) -> tuple[str, str]:
    """Return the message and the remedy for a job with privacy noise and BatchNorm, whose spec leaves `buffers` out."""
    remedy = "use GroupNorm, as with `norm: group`; or write `buffers: aggregate` for noised statistics"
    if not mechanism(conf):
        remedy += ", or `buffers: reestimate` for statistics that epsilon does not cover"
    return "is missing, and privacy noise makes the model's BatchNorm statistics nearly useless", remedy


def check(conf: dict[str, Any], good: set[str], report: Callable[[str, str, str], None]) -> None:
    """Report all that conflicts with `central_dp`, among the keys that are `good`."""
    if {"algorithm", "central_dp"} <= good and (choice := mechanism(conf)):
        for problem in (*_parameters(choice), *_algorithm(conf["algorithm"]), *_settings(conf, good)):
            report(*problem)


def _parameters(choice: Conf) -> Iterator[tuple[str, str, str]]:
    noise, epsilon = choice.get("noise"), choice.get("epsilon")
    if choice["_target_"] != registry.table("central_dp")["gaussian"]["_target_"]:
        yield "central_dp", f"is {choice['_name_']}, a mechanism that the accountant does not know", "choose gaussian"
    elif (noise is None) == (epsilon is None):
        found = "neither noise nor epsilon" if noise is None else "both noise and epsilon"
        yield "central_dp", f"has {found}", "set one, such as `{gaussian: {epsilon: 8}}`; `check` shows the other"
    elif noise and noise < SMALLEST_NOISE:
        message = f"is {noise:g}, which gives no meaningful epsilon"
        yield "central_dp.noise", message, f"write at least {SMALLEST_NOISE}, or 0 to clip without noise"


def _algorithm(algorithm: Conf) -> Iterator[tuple[str, str, str]]:
    """A group file vouches for one class by name, so a file that inherits from it does not vouch for another."""
    if algorithm.get("_central_dp_") != algorithm["_target_"]:
        yield (
            "central_dp",
            f"is set, and algorithm {algorithm['_name_']} does not declare that it keeps the guarantee",
            "choose fedavg or fedprox; or, if each update depends only on its own client and on the noised models, add "
            f"`_central_dp_: {algorithm['_target_']}` to the algorithm's group file",
        )


def _settings(conf: Conf, good: set[str]) -> Iterator[tuple[str, str, str]]:
    def refused(key: str, value: Any, reason: str, remedy: str) -> tuple[str, str, str]:
        return key, f"is {shown(value)}, which central_dp does not allow: {reason}", remedy

    for key, (allowed, reason) in ONLY.items():
        group, _, parameter = key.partition(".")
        if group in good and group in conf:
            value = _name(conf[group].get(parameter, allowed[0]) if parameter else conf[group])
            if value not in allowed:
                remedy = (
                    f"write `{parameter}: {allowed[0]}` in the {group}" if parameter and allowed[0] else "leave it out"
                )
                yield refused(key, value, reason, remedy)
    if {"attack", "num_byzantine", "partition_among", "byzantine_data"} <= good and conf["num_byzantine"]:
        attack = conf["attack"]
        if registry.acts_on(attack) == "gather":
            own = "write `knowledge: own` in the attack, or " if "knowledge" in attack else ""
            reason = "omniscient attackers read the honest updates, so one client changes their updates too"
            yield refused("attack", attack["_name_"], reason, f"{own}choose another attack, such as sign_flip")
        for key, disjoint in (("partition_among", "all"), ("byzantine_data", "shard")):
            if conf[key] != disjoint:
                reason = "attackers copy a client's data, which then enters several updates"
                yield refused(key, conf[key], reason, "leave it out")
    if {"model", "buffers"} <= good and conf["buffers"] == "reestimate" and has_batch_norm(conf["model"]):
        reason = "the model's BatchNorm statistics would come from clients' data without noise"
        yield refused("buffers", "reestimate", reason, "write `buffers: aggregate`, or use a model without BatchNorm")


def _name(value: Any) -> Any:
    if isinstance(value, list):
        return [_name(each) for each in value]
    return value["_name_"] if isinstance(value, dict) else value


def warnings(conf: Conf) -> Iterator[str]:
    """Yield the ways in which a job's guarantee is weaker than its epsilon suggests."""
    choice, clients = mechanism(conf), conf["num_workers"]
    if choice is None or choice["noise"] == 0:
        return
    if choice["delta"] * clients >= 1:
        yield f"central_dp.delta is {choice['delta']:g}: with {clients} clients it should be well below {1 / clients:g}"


def inherited_warnings(conf: Conf, parent: Conf) -> list[str]:
    """Return the warning for a private fork whose parent passes on no guarantee.

    Raises:
        SpecError: the fork has a target epsilon, which the parent has already spent.
    """
    choice = mechanism(conf)
    group = "central_dp" if choice else "local_dp"
    earlier = parent["spent"].get(group)
    if choice and (target := choice["epsilon"]):
        spent = epsilon_of(1.0, 1.0, 0, choice["delta"], earlier) if earlier else float("inf")
        if spent >= target:
            raise SpecError(
                f"central_dp.epsilon is {target:g} for the fork and its parent together, and the parent has spent "
                f"{spent:.4g}",
                "raise it, or set `-o central_dp.epsilon=null -o central_dp.noise=...`",
            )
    if earlier or not (choice or conf.get(group, {}).get("_name_", "none") != "none"):
        return []
    return [f"the fork's epsilon is infinite: its parent has no {group} guarantee for the same clients and randomness"]


def sampling_rate(conf: Conf) -> float:
    """Return the probability that a client takes part in a round."""
    return float(conf["algorithm"][conf["algorithm"]["_cohort_"]] / conf["num_workers"])


def budget(conf: Conf) -> dict[str, Any] | None:
    """Return the privacy of a whole job; None without `central_dp`.

    Returns:
        `rate`, `clip`, `noise`, `epsilon`, `delta` and `randomness`. Epsilon is None without noise. So is the value
        that the spec leaves open, if dp-accounting is only installed on the job's hosts.
    """
    if (choice := mechanism(conf)) is None:
        return None
    found = {name: choice[name] for name in ("clip", "noise", "epsilon", "delta", "randomness")}
    rate = found["rate"] = sampling_rate(conf)
    if found["noise"] != 0 and find_spec("dp_accounting"):
        found["noise"] = found["noise"] or noise_for(choice["epsilon"], rate, conf["rounds"], choice["delta"])
        found["epsilon"] = epsilon_of(found["noise"], rate, conf["rounds"], choice["delta"])
    return found


def budget_text(found: Conf) -> str:
    """Describe what `budget` returns in one line."""
    noise, epsilon = ("unknown" if found[name] is None else f"{found[name]:.4g}" for name in ("noise", "epsilon"))
    spent = f"epsilon {epsilon} at delta {found['delta']:g}" if found["noise"] != 0 else "no guarantee"
    source = "the seed" if found["randomness"] == "seed" else "the operating system"
    return f"{spent}: noise multiplier {noise}, clip {found['clip']:g}, randomness from {source}"
