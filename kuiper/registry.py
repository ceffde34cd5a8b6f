"""The table of choices: the yamls of config/groups, read without torch.

The table gives the names that a spec and a library call accept, the bounds on n and f that are checked before
anything starts, and the output of `manager.py choices`.
"""

import difflib
import importlib
import math
import numbers
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any

from kuiper import recipes
from kuiper.errors import SpecError, TooManyByzantine
from kuiper.files.yaml_text import parse

GROUPS = Path(__file__).parent / "config" / "groups"
_MOST_LISTED = 12
ANY_RESTARTS = 2**31 - 1
SERVERS = ("num_servers", "num_byzantine_servers", "f_servers", "byzantine_servers", "server_attack")
"""Values of an algorithm that can have several servers, which says `servers` in `_uses_`."""
IN_JOB = (
    "aggregator", "pre_aggregator", "compressor", "central_dp", "quorum", "deadline", "availability", "servers",
    *SERVERS,
)  # fmt: skip
"""Names in `_uses_` that an algorithm finds in its job: rule, compressor, bounds of a gather, clock, servers."""
CONTEXT = {
    "nodes": "the senders' ids",
    "model": "the current model",
    "scale": "gradients or updates of a known scale",
    "root": "an update from the server's root data",
}
"""Names in `_context_`; see `kuiper.aggregation.context.Context`."""
IF_PLACEHOLDER = {"aggregator": ("samples", "layers"), "pre_aggregator": ("layers",)}
"""The arguments that the user's function of a group gets unless the spec sets them, or their default is a setting."""
Conf = Mapping[str, Any]
"""One choice of a group: `_name_`, other metadata that begins with '_', and parameters."""


@cache
def files(group: str) -> dict[str, Path]:
    """Return the yaml of each choice of a group, in alphabetical order."""
    if group == "recipe":
        return {name: folder / recipes.DEFINITION for name, folder in recipes.FOLDERS.items()}
    return {file.stem: file for file in sorted((GROUPS / group).glob("*.yaml"))}


@cache
def table(group: str) -> dict[str, dict[str, Any]]:
    """Return the choices of a group, in alphabetical order: name -> the content of its yaml."""
    return {name: {"_name_": name} | (parse(file.read_bytes()) or {}) for name, file in files(group).items()}


def plain_averaging() -> str:
    """Return the name of the federated algorithm that only averages."""
    return next(name for name, conf in table("algorithm").items() if conf.get("_under_recipes_"))


def default(choices: Mapping[str, Conf]) -> str | None:
    """Return the choice of a group that a spec without one takes; None where a spec must name one."""
    return next((name for name, conf in choices.items() if conf.get("_default_")), None)


def uses(algorithm: Conf, name: str) -> bool:
    """Return True if an algorithm uses a group, the quorum or the deadline; see `kuiper.config.metadata`."""
    return ("servers" if name in SERVERS else name) in (algorithm.get("_uses_") or ())


def groups_passed(algorithm: Conf) -> list[str]:
    """Return the groups that an algorithm gets as arguments of the same names."""
    return [name for name in algorithm.get("_uses_") or () if name not in IN_JOB]


def compresses(conf: Conf) -> bool:
    """Return True if a resolved job_conf has a compressor."""
    return bool(conf.get("compressor", {}).get("_name_", "none") != "none")


def compression_cost(conf: Conf) -> Conf | None:
    """Return `encode` and `decode` of a resolved job_conf's compressor, or None if the spec gives it no cost."""
    return (conf["compression_cost"] or {}).get(conf["compressor"]["_name_"]) if compresses(conf) else None


def has_server(algorithm: Conf) -> bool:
    """Return True if a node holds the model; without one nodes talk to each other, and `ps` only observes.

    The configurations of runs that older versions made say `_peers_` instead.
    """
    return algorithm.get("_server_", not algorithm.get("_peers_", False))


def family(algorithm: Conf) -> str:
    """Return "federated" if a server selects clients, "gossip" for peers with own models, and else "synchronous"."""
    if algorithm.get("_cohort_"):
        return "federated"
    return "gossip" if algorithm.get("_own_models_") and not has_server(algorithm) else "synchronous"


def keeps_checkpoints(config: Mapping[str, Any]) -> bool:
    """Return True if a resolved job writes checkpoints, by steps or by time."""
    return bool(config["job"].get("recover") or config["conf"].get("checkpoint_interval"))


def restarts(config: Mapping[str, Any]) -> int:
    """Return how often each process of a resolved job may restart. Under `recover`, its agent sets the limit."""
    unlimited = (config["job"].get("recover") or {}).get("restarts")
    return ANY_RESTARTS if unlimited else config["job"].get("retry") or 0


def tolerated(config: Mapping[str, Any]) -> int | None:
    """Return how many processes a resolved job may go on without; None if its gathers decide."""
    tolerate: int | None = config["job"].get("tolerate")
    return (tolerate or 0) if config["job"].get("recover") else tolerate


def recovers(config: Mapping[str, Any]) -> bool:
    """Return True if a resolved job goes back to a checkpoint by itself after the loss of rank 0."""
    return bool(restarts(config)) and keeps_checkpoints(config)


def rolls_back(conf: Conf) -> bool:
    """Return True if a restarted process cannot join a job that runs, so that all go back to a checkpoint."""
    if conf.get("transport") == "collective":
        return True
    if conf["algorithm"].get("_rejoins_") is False:
        return True
    if has_server(conf["algorithm"]):
        return servers(conf) > 1 or (uses(conf["algorithm"], "servers") and conf["clock"] == "virtual")
    return not conf["algorithm"].get("_rejoins_") or conf["clock"] == "virtual"


def servers(conf: Mapping[str, Any]) -> int:
    """Return the number of servers of a resolved job; older runs do not have the key."""
    return (conf.get("num_servers") or 1) if has_server(conf["algorithm"]) else 0


def f_servers(conf: Mapping[str, Any]) -> int:
    """Return the number of Byzantine servers that a job tolerates."""
    declared = conf.get("f_servers")
    return conf.get("num_byzantine_servers", 0) if declared is None else declared


def unit(conf: Mapping[str, Any]) -> str:
    """Return the name of an iteration of a resolved job: 'step' or 'round'."""
    return "round" if conf.get("rounds") is not None or is_script(conf) else "step"


def is_script(conf: Mapping[str, Any]) -> bool:
    """Return True for the resolved job_conf of a script. A training job may have a user's group of that name."""
    return conf.get("script") is not None and "algorithm" not in conf


def is_federated(conf: Mapping[str, Any]) -> bool:
    """Return True if a resolved job counts in rounds, and is not gossip with local training."""
    algorithm = conf["algorithm"]
    return unit(conf) == "round" and (has_server(algorithm) or algorithm.get("_unit_") == "round")


def needing_f(pres: Sequence[Conf], rule: Conf) -> Conf | None:
    """Return the first part of a composition whose bound on n has f in it; None where none does."""
    parts = (*pres, *_within(rule))
    return next((part for part in parts if (part.get("_needs_") or {}).get("f")), None)


def chosen(group: str, word: Any) -> dict[str, Any]:
    """Return a choice with its defaults filled in, from `name` or `{name: {parameter: value}}` in a spec.

    Raises:
        SpecError: there is no such name or parameter, or a value is of another kind or out of bounds.
    """
    name, given = split(word)
    known = table(group)
    if name not in known:
        raise SpecError(f"there is no {name!r}", elsewhere(group, name) or nearest(name, known), key=group)
    conf = dict(known[name])
    for parameter, value in given.items():
        if parameter.startswith("_") or parameter not in conf:
            taken = [key for key in conf if not key.startswith("_")]
            raise SpecError(
                f"{name} has no parameter {parameter!r}",
                nearest(parameter, taken) if taken else "it has none: leave it out",
                key=group,
            )
        if parameter not in (conf.get("_rules_") or ()):
            _require_value(group, conf, parameter, value)
        conf[parameter] = value
    for parameter in conf.get("_rules_") or ():
        conf[parameter] = chosen("aggregator", conf[parameter])
    return conf


def elsewhere(group: str, name: Any) -> str:
    """Return what to write for the name that another library, or another spelling, gives a choice; "" if none does.

    >>> elsewhere("aggregator", "TrMean"), elsewhere("attack", "NoiseAttack")
    ('write `trimmed_mean`', 'write `random: {distribution: gaussian}`')
    """
    word = plain(str(name)).removesuffix("attack")
    theirs = {}
    for choice, conf in table(group).items():
        for other, parameters in (conf.get("_also_") or {}).items():
            if plain(other).removesuffix("attack") == word:
                values = ", ".join(f"{key}: {'null' if value is None else value}" for key, value in parameters.items())
                theirs[other] = f"`{choice}: {{{values}}}`" if values else f"`{choice}`"
    exact = theirs.get(str(name))
    ours = next((choice for choice in table(group) if plain(choice) == word), None)
    if ours:
        return f"write `{ours}`" + (
            f", or {exact} for the defaults of the library that calls it {name}" if exact else ""
        )
    return f"write {exact or ' or '.join(theirs.values())}" if theirs else ""


def plain(name: str) -> str:
    """Return a name without what libraries spell differently: case, and all but letters and digits."""
    return "".join(filter(str.isalnum, name)).lower()


def nearest(
    word: str, known: Iterable[str], also: Mapping[str, str] | None = None, prefix: str = "", page: str = ""
) -> str:
    """Return advice for an unknown word: its name in `also`, the closest known word, or the known words.

    Args:
        page: the reference of the known words. With it, a long list of them is cut to the nearest.
    """
    if (here := (also or {}).get(plain(str(word)))) is not None:
        return f"did you mean {here!r}?"
    known = list(map(str, known))
    other_case = [name for name in known if name.lower() == str(word).lower()]
    close = other_case or difflib.get_close_matches(str(word).lower(), known, n=1, cutoff=0.6)
    if close:
        return f"did you mean {prefix + close[0]!r}?"
    if page and len(known) > _MOST_LISTED:
        near = difflib.get_close_matches(str(word).lower(), known, n=3, cutoff=0.45)
        return (f"nearest: {', '.join(near)}; " if near else "") + f"{page} lists all"
    return f"known: {', '.join(prefix + name for name in known)}" if known else "none is known here"


def _require_value(group: str, conf: Conf, parameter: str, value: Any) -> None:
    """Raise SpecError unless a parameter may have this value, by its default and its bounds."""
    name, default = f"{group}: {conf['_name_']}.{parameter} is {value!r}", conf[parameter]
    stated = (conf.get("_types_") or {}).get(parameter)
    if value is None and (default is None or stated):
        return
    choices = (conf.get("_choices_") or {}).get(parameter)
    if choices and value not in choices:
        raise SpecError(f"{name}, and must be one of {', '.join(choices)}", nearest(str(value), choices))
    kind = stated or type(default).__name__
    types = {"int": numbers.Integral, "float": numbers.Real, "bool": bool}.get(kind)
    if types and (not isinstance(value, types) or (isinstance(value, bool) and kind != "bool") or value != value):
        named = {"int": "a whole number", "float": "a number", "bool": "true or false"}
        raise SpecError(
            f"{name}, and must be {named[kind]}", f"its default is {'empty' if default is None else default}"
        )
    low, high = (conf.get("_bounds_") or {}).get(parameter, (None, None))
    if (low is not None and value < low) or (high is not None and value > high):
        bound = f"at least {low:g}" if high is None else f"from {low:g} to {high:g}"
        raise SpecError(f"{name}, and must be {bound}", f"write {low if value < low else high:g}, or one within")


def split(word: Any) -> tuple[str, dict[str, Any]]:
    """Return the name and the parameters of a choice as a spec writes it.

    Raises:
        SpecError: it is neither `name` nor `{name: {parameter: value}}`.
    """
    if isinstance(word, str):
        return word, {}
    if isinstance(word, Mapping) and len(word) == 1:
        name, given = next(iter(word.items()))
        if isinstance(name, str) and (given is None or isinstance(given, Mapping)):
            return name, dict(given or {})
    raise SpecError(f"{word!r} is no choice", "write `name` or `{name: {parameter: value}}`")


def as_list(value: Any) -> list[Any]:
    """Return the pre-aggregators of a spec, which may be none, one or a list, as a list."""
    if value is None:
        return []
    return list(value) if isinstance(value, Sequence) and not isinstance(value, str) else [value]


def inner_rules(conf: Conf) -> list[Conf]:
    """Return the rules that are parameters of a rule."""
    return [conf[name] for name in conf.get("_rules_") or () if isinstance(conf[name], Mapping)]


def min_rows(conf: Conf, f: int) -> int:
    """Return the smallest number of vectors for which a rule and its inner rules are defined."""
    needs = conf.get("_needs_") or {}
    return max([needs.get("f", 0) * f + needs.get("plus", 1), *(min_rows(one, f) for one in inner_rules(conf))])


def rows_after(pre: Conf, n: int, following: int) -> int:
    """Return the number of vectors that a pre-aggregator makes of n, where the next part needs `following`."""
    if "_divides_" not in pre:
        return n
    return math.ceil(n / (pre[pre["_divides_"]] or max_bucket_size(n, following)))


def max_bucket_size(n: int, following: int) -> int:
    """Return the largest bucket size with which n rows make at least `following` buckets; 1 where none does."""
    return max((n - 1) // (following - 1), 1) if following > 1 else n


def min_rows_of_chain(pres: Sequence[Conf], rule: Conf, f: int) -> int:
    """Return the smallest number of rows for which pre-aggregators and a rule, in this order, are all defined."""
    needed = min_rows(rule, f)
    for pre in reversed(pres):
        size = pre[pre["_divides_"]] if "_divides_" in pre else None
        needed = max(min_rows(pre, f), needed if size is None else (needed - 1) * size + 1)
    return needed


def refusal(pres: Sequence[Conf], rule: Conf, n: int, f: int) -> tuple[str, str]:
    """Return the reason that a composition is not defined for n rows and f, and a remedy; ("", "") where it is."""
    message, remedy = _violation(pres, rule, n, f)
    return message, remedy or (message and _remedy(pres, rule, n, f))


def is_defined(pres: Sequence[Conf], rule: Conf, n: int, f: int) -> bool:
    """Tell if a composition is defined for n rows and f."""
    return not _violation(pres, rule, n, f)[0]


def _violation(pres: Sequence[Conf], rule: Conf, n: int, f: int) -> tuple[str, str]:
    """Return what `refusal` does, without the remedy for too few rows, which takes a search over f."""
    rows = n
    for index, pre in enumerate(pres):
        rest = [*pres[index + 1 :], rule]
        if rows < min_rows(pre, f):
            return _too_few(pre, rows, f, n), ""
        rows = rows_after(pre, rows, min_rows_of_chain(rest[:-1], rule, f))
    for one in (*inner_rules(rule), rule):
        if rows < min_rows(one, f):
            return _too_few(one, rows, f, n), ""
        for parameter, most in (one.get("_most_") or {}).items():
            bound = most.get("n", 0) * rows + most.get("f", 0) * f + most.get("plus", 0)
            if one[parameter] is not None and one[parameter] > bound:
                return (
                    f"{one['_name_']}: {parameter} is {one[parameter]}, and at most {bound} with {rows} "
                    f"vectors and f = {f}",
                    f"write `{parameter}: {bound}` or less",
                )
    return "", ""


def require_defined(pres: Sequence[Conf], rule: Conf, n: int, f: int) -> None:
    """Raise TooManyByzantine, with a remedy, unless a composition is defined for n rows and f."""
    message, remedy = refusal(pres, rule, n, f)
    if message:
        raise TooManyByzantine(message, remedy)


def trust_conflict(pres: Sequence[Conf], rule: Conf) -> tuple[str, str]:
    """Return the reason that pre-aggregators hide the row that a rule trusts, and a remedy; ("", "") if none does."""
    trusting = trusts(rule)
    drawing = next((pre for pre in pres if pre.get("_reorders_")), None)
    if trusting is None or drawing is None:
        return "", ""
    row, drawn = trusting.get("reference", 0), drawing["_name_"]
    return (
        f"{trusting['_name_']} trusts row {row}, and behind {drawn} that is a mean of random rows",
        f"leave {drawn} out, or write nnm, which keeps the order of rows",
    )


def trusts(rule: Conf) -> Conf | None:
    """Return the first of a rule and its inner rules that trusts a row; None where none does."""
    return next((one for one in _within(rule) if one.get("_trusts_")), None)


def trusted(rule: Conf) -> int | None:
    """Return the node whose row a rule trusts; None where it trusts no row, or always the first."""
    trusting = trusts(rule)
    return None if trusting is None else trusting.get("reference")


def _within(conf: Conf) -> Iterator[Conf]:
    """Yield a rule, and all rules inside it."""
    yield conf
    for one in inner_rules(conf):
        yield from _within(one)


def parts(pres: Sequence[Conf], rule: Conf) -> list[Conf]:
    """Return the pre-aggregators of a composition, its rule, and the rules inside that."""
    return [*pres, *_within(rule)]


def context(pres: Sequence[Conf], rule: Conf) -> list[str]:
    """Return the names of the context that the parts of a composition take."""
    return [name for name in CONTEXT if any(name in (part.get("_context_") or ()) for part in parts(pres, rule))]


def root_samples(pres: Sequence[Conf], rule: Conf) -> int:
    """Return the size of the server's root data, for a composition that takes `root`."""
    return next((part["root_samples"] for part in parts(pres, rule) if "root_samples" in part), 100)


def sender_conflict(pres: Sequence[Conf], rule: Conf) -> tuple[str, str]:
    """Return the reason that a pre-aggregator hides the senders from a later part, and a remedy; else ("", "")."""
    for index, pre in enumerate(pres):
        for part in () if pre.get("_keeps_senders_") else parts(pres[index + 1 :], rule):
            if "nodes" in (part.get("_context_") or ()):
                return (
                    f"{part['_name_']} needs the sender of each update, and {pre['_name_']} mixes or drops updates",
                    f"leave {pre['_name_']} out; clip and arc keep the senders",
                )
    return "", ""


def samples_conflict(pres: Sequence[Conf], rule: Conf) -> tuple[str, str]:
    """Return the reason that the rule's inputs have no sample counts, and a remedy; else ("", "")."""
    if mixing := next((pre["_name_"] for pre in pres if not pre.get("_keeps_senders_")), None):
        return (
            f"is {mixing}, which may mix or drop updates, and {rule['_name_']} takes their `samples`",
            "leave out one of them; if your own pre-aggregator keeps each update in place, add `_keeps_senders_: true`",
        )
    return "", ""


def bound(conf: Conf) -> str:
    """Return the bound of a rule on n as text: n >= 2 f + 1."""
    needs = conf.get("_needs_") or {}
    factor, plus = needs.get("f", 0), needs.get("plus", 1)
    return f"n >= {f'{factor} ' if factor > 1 else ''}f + {plus}" if factor else f"n >= {plus}"


def _too_few(conf: Conf, rows: int, f: int, n: int) -> str:
    of = f" of {n} rows" if rows != n else ""
    needs = f"{bound(conf)}: {min_rows(conf, f)} vectors for f = {f}"
    return f"{conf['_name_']} needs {needs}, and {rows} reach it{of}"


def largest_f(below: int, fits: Callable[[int], bool]) -> int | None:
    """Return the largest f < `below` that fits; None if none does. Beyond 1,000 values it refines a coarse scan."""
    best = None
    while True:
        step = max(1, (below - (best or 0)) // 500)
        best = max(filter(fits, range(best or 0, below, step)), default=None)
        if step == 1:
            return best
        below = min(below, (best or 0) + step)


def _remedy(pres: Sequence[Conf], rule: Conf, n: int, f: int) -> str:
    most = largest_f(f, lambda lower: is_defined(pres, rule, n, lower))
    lower = "no f" if most is None else f"f of at most {most}"
    return f"{min_rows_of_chain(pres, rule, f)} rows or more would do for f = {f}, and {lower} for {n} rows"


def acts_on(attack: Conf) -> str:
    """Return the `_acts_on_` of an attack; `batches` where it knows only the sender's own data."""
    return "batches" if attack.get("knowledge") == "own" else attack["_acts_on_"]


def default_timing(acts_on: str) -> str:
    """Return the `byzantine_timing` of a kind of attack where a job sets none: only forged messages arrive first."""
    return "device" if acts_on in ("none", "labels", "inputs", "samples") else "first"


def also_acts_on(attack: Conf) -> dict[str, str]:
    """Return what else an attack changes, by those parameters of its `_also_acts_on_` that are set."""
    return {name: changed for name, changed in attack.get("_also_acts_on_", {}).items() if attack[name] is not None}


def target_parameters(conf: Conf) -> dict[str, Any]:
    """Return the parameters that the target of a choice takes."""
    beside = conf.get("_beside_") or ()
    return {key: value for key, value in conf.items() if not key.startswith("_") and key not in beside}


def function(conf: Conf) -> partial[Any]:
    """Return the target of a choice, with its parameters filled in."""
    module, _, name = conf["_target_"].rpartition(".")
    return partial(getattr(importlib.import_module(module), name), **target_parameters(conf))


def names(confs: Iterable[Conf]) -> str:
    """Return the names joined: nnm + bucketing + krum."""
    return " + ".join(conf["_name_"] for conf in confs)


def overcommit(conf: Conf) -> float:
    """Return the ratio of the clients that a job asks to those that count."""
    return 1 if conf.get("server_select") or exchanges(conf) > 1 else conf["algorithm"].get("overcommit", 1)


EXCHANGES = "exchanges"


def exchanges(conf: Conf) -> int:
    """Return the number of exchanges in a round. A parameter that goes to the user's subclass means something else."""
    algorithm = conf["algorithm"]
    return (algorithm.get(EXCHANGES) or 1) if EXCHANGES in algorithm.get("_beside_", ()) else 1


def mixes_by_weights(conf: Conf) -> bool:
    """Return True if peers weigh each neighbour's model by the graph's W."""
    if uses(conf["algorithm"], "aggregator"):
        return str(conf["aggregator"]["_target_"]).startswith("kuiper.aggregation.neighbours.")
    return not {"mean", "mean_on_average"}.isdisjoint(conf["algorithm"].get("_graph_", ()))


def cohort_f(f: int, nodes: int, rows: int) -> int:
    """Return the share of f declared Byzantine nodes expected in a cohort of so many rows, rounded up."""
    return math.ceil(f * rows / nodes)
