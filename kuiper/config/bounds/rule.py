"""Checks of the rule: its bound on n and f, and the row that it trusts."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from kuiper import registry
from kuiper.config.bounds.rows import Arrival, arrival, declared, expected, grows_with_less_f, silent_nodes
from kuiper.spec.schema import shown

if TYPE_CHECKING:
    from kuiper.config.sizes import Report
    from kuiper.spec.job import Spec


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
    message, _ = registry.refusal(pres, rule, arriving.rows, f)
    if not message:
        return
    least = registry.min_rows_of_chain(pres, rule, f)
    if arriving.rows >= least:  # a parameter, not the number of rows
        report("aggregator", message, registry.refusal(pres, rule, arriving.rows, f)[1])
        return
    missing = least - arriving.rows
    enough = conf[arriving.key] + missing if arriving.key in conf else least
    remedy = f"write `{arriving.key}: {enough}` or more"

    def fits(lower: int) -> bool:
        rows = _rows(conf, arriving, declared(conf) - lower)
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
    )


def _rows(conf: dict[str, Any], arriving: Arrival, less: int) -> int:
    """Return the number of rows that would arrive with a smaller f: if n - f are waited for, as many more."""
    return arriving.rows + less if grows_with_less_f(conf) else arriving.rows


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
                "aggregator", f"{start}, which is not among every round's clients", "choose a rule that trusts no row"
            )
    elif conf["quorum"] is not None or conf["deadline"] is not None:
        key = "quorum" if conf["quorum"] is not None else "deadline"
        report(
            "aggregator",
            f"{start}, which with a {key} may come too late",
            f"leave {key} out, or choose a rule that trusts no row",
        )
    from kuiper import random

    attackers = conf["byzantine"]
    if attackers is None:
        attackers = random.chosen(conf["seed"], "byzantine", n, conf["num_byzantine"])
    if node in attackers:
        honest = next(one for one in range(n) if one not in attackers)
        drawn = "" if conf["byzantine"] is not None else f", drawn with seed {conf['seed']}"
        report(
            "aggregator",
            f"{start}, which is Byzantine{drawn}",
            f"write `reference: {honest}` for {trusting}, an honest node",
        )
