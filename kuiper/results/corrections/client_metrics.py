"""Detectors for the runs before 0.11.0 in which only `evaluate` or `send` gave clients their own models."""

import re
from collections.abc import Mapping
from typing import Any

from kuiper._base.score.names import BUILT_IN, named_metric
from kuiper.results.corrections.detectors import NO, POSSIBLY, YES, Affected, is_validated
from kuiper.results.corrections.own_models import may_take
from kuiper.results.corrections.stored_run import StoredRun


def validated_without_own_data(run: StoredRun) -> Affected:
    if not (run.choice("evaluate") and _leads_with_clients(run)) or run.choice("client_dataset"):
        return NO
    if plan := _plan(run):
        return POSSIBLY if plan["own_models"] and plan["validation"] == "common" else NO
    if run.declares("_personal_") or run.conf.get("fine_tune_steps") or may_take(run, "evaluate", "state"):
        return NO
    return POSSIBLY if is_validated(run) and may_take(run, "evaluate", "local_data") else NO


def first_validated_as_a_whole(run: StoredRun) -> Affected:
    if not run.choice("evaluate") or run.declares("_personal_") or run.conf.get("fine_tune_steps"):
        return NO
    if plan := _plan(run):
        return POSSIBLY if plan["own_models"] == "evaluated" and plan["validation"] == "matched" else NO
    return POSSIBLY if is_validated(run) and may_take(run, "evaluate", "state") else NO


def led_with_unreturned_metric(run: StoredRun) -> Affected:
    if not (run.choice("evaluate") and _leads_with_clients(run)):
        return NO
    if run.declares("_personal_") or run.conf.get("fine_tune_steps") or may_take(run, "server_message", "send"):
        return NO
    if not any(may_take(run, "evaluate", name) for name in ("state", "local_data")):
        return NO
    name = _score(run).get("averaged") or (named_metric(run.conf.get("primary_metric")) or ("top_1",))[0]
    name = "top_1" if name.startswith("nodes_") else name
    sources = run.own_sources()
    is_unnamed = sources and not any(name in text for text in (str(run.choice("evaluate")), *sources))
    return POSSIBLY if name in (run.conf.get("metrics") or ()) or is_unnamed else NO


def kept_default_state(run: StoredRun) -> Affected:
    if not run.choice("evaluate") or any(map(run.choice, ("server_update", "server_message", "peer_update"))):
        return NO
    name = run.choice("evaluate").get("_target_", "").rpartition(".")[2]
    signature = re.compile(rf"def ({re.escape(name)}|__call__)\([^)]*\bstate\b[^,)]*= ?None")
    keeps_state = may_take(run, "local_update", "state") or may_take(run, "train_step", "state")
    return POSSIBLY if keeps_state and any(map(signature.search, run.own_sources())) else NO


def led_with_server_under_own_metric(run: StoredRun) -> Affected:
    if not run.choice("server_message"):
        return NO
    name, _ = named_metric(run.conf.get("primary_metric")) or ("top_1", None)
    if name in BUILT_IN and name not in (run.conf.get("metrics") or ()):
        return NO
    return YES if _plan(run).get("reason", "").startswith("without `primary_metric`") else NO


def _plan(run: StoredRun) -> Mapping[str, Any]:
    """Return the recorded scoring plan. Runs before 0.10.0 have none."""
    return next(run.events("start"), {}).get("scoring") or {}


def _score(run: StoredRun) -> Mapping[str, Any]:
    return next(run.events("evaluation"), {}).get("score") or {}


def _leads_with_clients(run: StoredRun) -> bool:
    return str(_score(run).get("name")).startswith("nodes_") or "client_models" in (run.conf.get("scores") or ())
