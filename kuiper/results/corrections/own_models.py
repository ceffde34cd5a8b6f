"""Detectors for the runs before 0.10.0 in which natural clients had models of their own.

These runs record no scoring plan, so the detectors read the signatures in the code that a run has kept.
"""

import ast
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from kuiper.results.corrections.detectors import NO, POSSIBLY, Affected, is_validated
from kuiper.results.corrections.stored_run import StoredRun

_NEEDING_SERVER = ("primary_metric", "eval_at_time", "eval_at_bytes", "allow_different_data")


def led_with_server(run: StoredRun) -> Affected:
    if not run.declares("_by_client_") or run.choice("partition").get("_client_map_") or not run.declares("_cohort_"):
        return NO
    if _primary_name(run).startswith(("nodes_", "server_")):
        return NO
    server_still_leads = any(map(run.conf.get, _NEEDING_SERVER)) or run.conf.get("save_model") == "best"
    return POSSIBLY if _may_keep_models(run) or (_may_send_models(run) and not server_still_leads) else NO


def validated_on_other_clients(run: StoredRun) -> Affected:
    if not run.declares("_by_client_") or run.choice("client_dataset") or run.conf.get("client_test") == "matched":
        return NO
    if _first_evaluation(run).get("nodes_set") not in ("held_out", "test") or not is_validated(run):
        return NO
    scores_peers = run.declares("_own_models_") and _primary_name(run).startswith("nodes_")
    is_personal = run.declares("_personal_") or run.conf.get("fine_tune_steps")
    return POSSIBLY if scores_peers or is_personal or _may_keep_models(run) or _may_send_models(run) else NO


def scored_without_attributes(run: StoredRun) -> Affected:
    if not run.declares("_cohort_") or not any(may_take(run, "evaluate", name) for name in ("node", "local_data")):
        return NO
    return POSSIBLY if "the server's model, without their" in run.text("ps/log") else NO


def _first_evaluation(run: StoredRun) -> Mapping[str, Any]:
    return next(run.events("evaluation"), {})


def _primary_name(run: StoredRun) -> str:
    return str(_first_evaluation(run).get("score", {}).get("name", ""))


def _may_keep_models(run: StoredRun) -> bool:
    if any(may_take(run, "evaluate", name) for name in ("state", "node", "local_data")):
        return True
    if run.choice("algorithm").get("_target_", "").startswith("kuiper."):
        return False
    definition = _definition(run, "algorithm")
    if not isinstance(definition, ast.ClassDef) or list(map(ast.unparse, definition.bases)) != ["FedAvg"]:
        return run.declares("_cohort_")
    return any(getattr(each, "name", "") in ("private_tensors", "personal_model") for each in definition.body)


def _may_send_models(run: StoredRun) -> bool:
    has_reader = may_take(run, "server_message", "send") or may_take(run, "evaluate", "received")
    return has_reader and may_take(run, "server_message", "client")


def may_take(run: StoredRun, key: str, argument: str) -> bool:
    """Return True if a function or class of the user's names an argument, or if its source is not at hand."""
    if not run.choice(key):
        return False
    definition = _definition(run, key)
    if definition is None or any(ast.unparse(base) != "object" for base in getattr(definition, "bases", ())):
        return True
    return any(isinstance(each, ast.arg) and each.arg == argument for each in ast.walk(definition))


def _definition(run: StoredRun, key: str) -> ast.stmt | None:
    module, _, name = run.choice(key).get("_target_", "").rpartition(".")
    with suppress(SyntaxError, ValueError):
        return {getattr(each, "name", ""): each for each in ast.parse(run.own_source(module)).body}.get(name)
    return None
