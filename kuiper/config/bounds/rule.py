"""Checks of the rule: its bound on n and f, the row that it trusts, and its context."""

from typing import Any

from kuiper import registry
from kuiper.config import sizes
from kuiper.config.bounds.rows import arrival, byzantine_nodes, declared, expected, grows_with_less_f, silent_nodes
from kuiper.config.targets import unset_parameters
from kuiper.spec.job import Spec
from kuiper.spec.problems import Kind, Report
from kuiper.spec.schema import shown


def needed_rows(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the rule's bound n >= a f + b for the n rows that arrive, and that the quorum can be reached."""
    n, f, rule = conf["num_workers"], declared(conf), conf["aggregator"]
    if f >= n or registry.uses(conf["algorithm"], "topology"):  # a neighbourhood's rows are those of the graph
        return
    arriving = arrival(conf)
    if arriving.rows > n:
        report("quorum", f"is {arriving.rows}, and num_workers is {n}", f"write at most {n}, or n-f")
        return
    live = n - silent_nodes(conf)
    if conf["quorum"] is not None and arriving.rows > live and conf["deadline"] is None:
        report(
            "quorum",
            f"is {shown(conf['quorum'])}, {arriving.rows} rows, and {n - live} of {n} nodes send "
            f"nothing (attack {conf['attack']['_name_']}): it is never reached",
            f"write at most {live}, or set a deadline",
        )
    pres, f = conf["pre_aggregator"], expected(conf, f, arriving.rows)
    message, remedy = registry.refusal(pres, rule, arriving.rows, f)
    if not message:
        return
    least = registry.min_rows_of_chain(pres, rule, f)
    kind = Kind.BEYOND_BOUND if registry.is_defined(pres, rule, arrival(conf | {"f": 0}).rows, 0) else None
    if arriving.rows >= least:  # a parameter, not the number of rows
        report("aggregator", message, remedy, kind=kind)
        return
    missing = least - arriving.rows
    enough = conf[arriving.key] + missing if arriving.key in conf else least
    remedy = f"write `{arriving.key}: {enough}` or more"

    def fits(lower: int) -> bool:
        # if n - f are waited for, as many more rows arrive as f is smaller
        rows = arriving.rows + declared(conf) - lower if grows_with_less_f(conf) else arriving.rows
        return registry.is_defined(pres, rule, rows, expected(conf, lower, rows))

    if (most := registry.largest_f(declared(conf), fits)) is not None:
        remedy = f"as it is, f can be at most {most}; or {remedy}"
    key = next((one for one in ("f", "num_byzantine") if one in spec.job_conf), "aggregator")
    fault = "is" if key == "aggregator" else "is too large for"
    composed = registry.names([*pres, rule])
    needs = registry.bound(rule) if composed == rule["_name_"] and not registry.inner_rules(rule) else ""
    needs = f"{needs}: {least}" if needs else str(least)
    part = f", the part of {declared(conf)} in {arriving.rows} of {n}" if f < declared(conf) else ""
    report(
        key,
        f"{fault} {composed}, which needs {needs} inputs for f = {f}{part}, "
        f"and {arriving.rows} arrive ({arriving.why})",
        remedy,
        *([f"num_workers={enough}"] if arriving.key == "num_workers" else []),
        kind=kind,
    )


def trust_conflict(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the rule finds the row that it trusts behind the pre-aggregators."""
    message, remedy = registry.trust_conflict(conf["pre_aggregator"], conf["aggregator"])
    if message:
        report("pre_aggregator", message, remedy)


def trusted_row(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the node whose row a rule trusts is honest, and its row always there."""
    node, n = registry.trusted(conf["aggregator"]), conf["num_workers"]
    rule = registry.trusts(conf["aggregator"])
    if registry.uses(conf["algorithm"], "topology"):  # where each node trusts its own row
        return
    if rule is None or node is None or node >= n or conf["num_byzantine"] >= n:
        return
    trusting = rule["_name_"]
    start = f"is {registry.names([conf['aggregator']])}, and {trusting} trusts the row of node {node}"
    if conf["algorithm"].get("_cohort_"):
        if arrival(conf).rows < n:
            report(
                "aggregator",
                f"{start}, which is not among every round's clients",
                "choose fltrust_root, with which the server trains the trusted update, or a rule that trusts no row",
            )
    elif conf["quorum"] is not None or conf["deadline"] is not None:
        key = "quorum" if conf["quorum"] is not None else "deadline"
        report(
            "aggregator",
            f"{start}, which with a {key} may come too late",
            f"leave {key} out, or choose a rule that trusts no row",
        )
    elif arrival(conf).rows < n - silent_nodes(conf):
        report(
            "aggregator",
            f"{start}, which with `asynchronous: true` may come too late",
            "write `asynchronous: false`, or choose a rule that trusts no row",
        )
    attackers = byzantine_nodes(conf)
    if node in attackers:
        honest = next(one for one in range(n) if one not in attackers)
        drawn = "" if conf["byzantine"] is not None else f", drawn with seed {conf['seed']}"
        report(
            "aggregator",
            f"{start}, which is Byzantine{drawn}",
            f"write `reference: {honest}` for {trusting}, an honest node",
        )


def context(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the algorithm and the pre-aggregators leave the rule the context that it takes."""
    algorithm, pres, rule = conf["algorithm"], conf["pre_aggregator"], conf["aggregator"]
    name, takes = registry.names([*pres, rule]), registry.context(pres, rule)
    if any(conflict := registry.sender_conflict(pres, rule)):
        report("pre_aggregator", *conflict)
    required = {each for part in registry.parts(pres, rule) for each in unset_parameters(part, spec.path.parent)}
    if "samples" in required and any(conflict := registry.samples_conflict(pres, rule)):
        report("pre_aggregator", *conflict)
    if "layers" in required and "outer_lr" in algorithm and algorithm.get("fragments", 1) > 1:
        message = f"is {name}, which takes `layers`, and the fragments of {algorithm['_name_']} cut through tensors"
        report("aggregator", message, "write `algorithm.fragments: 1`")
    if not _for_updates(pres, rule):
        return
    on_models, withheld = algorithm.get("_sends_models_"), algorithm.get("_no_context_") or {}
    is_users = not any(part["_target_"].startswith("kuiper.") and _for_updates([], part) for part in (*pres, rule))
    if is_users and takes == ["nodes"] and registry.uses(algorithm, "topology") and not rule.get("_only_changes_"):
        return
    if on_models and not (rule.get("_gossips_") and set(takes) <= {"model", "scale"}):
        suits = [one["_name_"] for one in registry.table("aggregator").values() if one.get("_gossips_")]
        remedy = f"choose another aggregator, such as {' or '.join(suits)}, or an algorithm with a server"
        if rule.get("_inline_") and list(takes) == ["model"] and registry.uses(algorithm, "topology"):
            remedy = "remove `_context_`: in gossip, the first row is the node's own model"
        report(
            "aggregator",
            f"is {name}, which is defined for gradients or updates, and {algorithm['_name_']} aggregates models",
            remedy,
        )
    elif lacking := next((one for one in (*takes, "scale") if one in withheld), None):  # without a scale: no updates
        report(
            "aggregator",
            f"is {name}, which needs {registry.CONTEXT[lacking]}, and in {algorithm['_name_']} {withheld[lacking]}",
            "choose another aggregator, or an algorithm such as fedavg or parameter_server",
        )
    elif conf["attack"].get("_uses_rule_") and not registry.has_server(algorithm) and (takes or on_models):
        report(
            "attack",
            f"is {conf['attack']['_name_']}, which searches against {name}, and without a server it does not know "
            "the context of each peer's aggregator",
            "choose an attack that does not search, such as alie or ipm",
        )


def model_rule(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the rule with which servers aggregate their models is defined for models."""
    if registry.servers(conf) < 2:
        return
    own = conf["algorithm"].get("model_rule")
    pres, rule = (conf["pre_aggregator"], conf["aggregator"]) if own is None else ([], own)
    if _for_updates(pres, rule):
        report(
            "aggregator" if own is None else "algorithm.model_rule",
            f"is {registry.names([*pres, rule])}, which is defined for gradients or updates, and the servers would "
            "apply it to their models",
            "write `algorithm.model_rule: median`",
        )


def root_samples(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the training set has as many samples as the root data."""
    pres, rule, total = conf["pre_aggregator"], conf["aggregator"], sizes.samples(conf["dataset"])
    if total is None or "root" not in registry.context(pres, rule):
        return
    wanted, total = registry.root_samples(pres, rule), total - sizes.held_out(conf, total)
    if wanted > total:
        report(
            "aggregator", f"has root_samples {wanted}, and there are {total} training samples", f"write at most {total}"
        )


def _for_updates(pres: list[registry.Conf], rule: registry.Conf) -> bool:
    """Return True if a part of a composition takes context, or is defined only for changes of a model."""
    return any(part.get("_context_") or part.get("_only_changes_") for part in registry.parts(pres, rule))
