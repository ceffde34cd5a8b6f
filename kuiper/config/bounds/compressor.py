"""Checks of the compressor: what it can encode, and what its algorithm sends."""

import math
from typing import Any

from kuiper import registry
from kuiper.compat.keys import with_defaults
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report


def compressor(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that rows are single, of float32, and changes of models where the compressor suits no others."""
    name, algorithm = conf["compressor"]["_name_"], conf["algorithm"]
    if name == registry.default(registry.table("compressor")):
        return
    if conf["row_dtype"] != "float32":
        report(
            "compressor",
            f"is {name}, which encodes float32, and row_dtype is {conf['row_dtype']}",
            "leave one of them out",
        )
    if conf["compressor"].get("_averages_factors_"):
        return _averaged_factors(conf, name, report)
    if conf["transport"] == "collective":
        report(
            "compressor",
            f"is {name}, and transport collective moves rows as they are",
            "leave it out, write `transport: mesh`, or choose power_sgd_all_reduce with all_reduce",
        )
    if reason := algorithm.get("_diverges_with_", {}).get(name):
        report("compressor", f"is {name}, with which {algorithm['_name_']} diverges: {reason}", "choose top_k or qsgd")
    if conf["compressor"].get("error_feedback") and algorithm.get("_no_feedback_"):
        is_inline = conf["compressor"].get("_inline_")
        written = "error_feedback: false" if is_inline else f"compressor: {{{name}: {{error_feedback: false}}}}"
        report(
            "compressor",
            f"is {name} with error_feedback, and the nodes of {algorithm['_name_']} keep no errors",
            f"write `{written}`, or choose qsgd, which needs none",
        )
    if conf["compressor"].get("_only_changes_") and algorithm.get("_sends_models_"):
        suits = [one["_name_"] for one in registry.table("compressor").values() if not one.get("_only_changes_")]
        others = [
            one["_name_"]
            for one in registry.table("algorithm").values()
            if registry.uses(one, "compressor") and not one.get("_sends_models_")
        ]
        report(
            "compressor",
            f"is {name}, which leaves out most of a row, and {algorithm['_name_']} mixes the models that nodes send",
            f"choose {' or '.join(suits)}, or an algorithm that sends changes: {', '.join(others)}",
        )


def cost(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that each cost has both of its numbers, and that the job's compressor has one if any other does."""
    costs = with_defaults(conf)["compression_cost"] or {}
    for name, each in costs.items():
        if not (isinstance(each, dict) and each.keys() == {"encode", "decode"} and all(map(_is_cost, each.values()))):
            report(
                "compression_cost",
                f"is {each} for {name}, and needs encode and decode, both finite and at least 0",
                "write {top_k: {encode: 2, decode: 1}}, with the values that `plan --measure` prints",
            )
    if costs and registry.compresses(conf) and (name := conf["compressor"]["_name_"]) not in costs:
        report(
            "compression_cost",
            f"has {', '.join(costs)}, and no entry for the compressor {name}, which would take no time",
            f"add `{name}: {{encode: 0, decode: 0}}`, and replace the zeros by what `plan --measure` prints",
        )


def _is_cost(value: Any) -> bool:
    return type(value) in (int, float) and 0 <= value < math.inf


def _averaged_factors(conf: dict[str, Any], name: str, report: Report) -> None:
    """Check that nothing in the job needs the gradient of a single node."""
    if not conf["algorithm"].get("_reduces_"):
        report(
            "compressor",
            f"is {name}, whose factors only all_reduce can average, and the algorithm is {conf['algorithm']['_name_']}",
            "choose power_sgd, or write `algorithm: all_reduce`",
        )
    elif conf["num_byzantine"] and conf["attack"].get("_acts_on_") == "rows":
        report(
            "compressor",
            f"is {name}, which sends no gradients for the attack {conf['attack']['_name_']} to replace",
            "choose power_sgd, or an attack on data",
        )
