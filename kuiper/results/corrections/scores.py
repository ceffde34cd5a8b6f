"""Detectors for the runs whose scores described other samples or other models than they should."""

import json
import re
from contextlib import suppress

from kuiper.results.corrections.detectors import NO, POSSIBLY, Affected, has_own_data, own_step, yes_if
from kuiper.results.corrections.stored_run import StoredRun
from kuiper.results.scoring_plan import OWN, ScoringPlan
from kuiper.results.script_scores import is_numbered

_IGNORES = re.compile(r"ignore_index|-100\b")
_NEEDS_TRAINER = re.compile(
    r"\.(current_epoch|global_step)\b"
    r"|def (on_(before|after)_batch_transfer|backward|optimizer_step|configure_gradient_clipping)\(\s*self"
)
_BY_BATCH = re.compile(r"track_running_stats\W+False")
_SUMS = re.compile(r"""reduction\s*=\s*["']sum|size_average\s*=\s*False""")


def counted_ignored_labels(run: StoredRun) -> Affected:
    if run.choice("task").get("_name_") != "classification" or not (run.choice("loss") or has_own_data(run)):
        return NO
    texts = [str(run.choice("loss")), *run.used_sources()]
    return POSSIBLY if any(map(_IGNORES.search, texts)) else NO


def summed_test_loss(run: StoredRun) -> Affected:
    loss = run.choice("loss")
    is_own = not loss.get("_target_", "torch.").startswith("torch.") and loss.get("reduction") != "sum"
    is_scored = is_own or (own_step(run) == "train_step" and not run.choice("evaluate"))
    return POSSIBLY if is_scored and any(map(_SUMS.search, run.used_sources())) else NO


def equally_weighted_parts(run: StoredRun) -> Affected:
    if not run.mentions("grad_accumulation") or run.conf.get("grad_accumulation", 1) == 1 or own_step(run):
        return NO
    by_position = run.choice("task").get("_name_") in ("language", "segmentation")
    return POSSIBLY if by_position or run.choice("loss").get("weight") else counted_ignored_labels(run)


def needed_trainer(run: StoredRun) -> Affected:
    is_lightning = run.conf.get("train_step") == "lightning"
    return POSSIBLY if is_lightning and any(map(_NEEDS_TRAINER.search, run.used_sources())) else NO


def shared_batch_statistics(run: StoredRun) -> Affected:
    return POSSIBLY if any(map(_BY_BATCH.search, [str(run.choice("model")), *run.used_sources()])) else NO


def counted_unchanged_weights(run: StoredRun) -> Affected:
    return yes_if("unchanged weights counted" in run.text("ps/caveats.json"))


def advanced_by_search(run: StoredRun) -> Affected:
    return yes_if("the attack also calls it in its search" in run.text("ps/caveats.json"))


def first_redraw(run: StoredRun) -> Affected:
    return POSSIBLY if re.search(r"has two values.*%\||each redraw", run.text("ps/caveats.json")) else NO


def succeeded_after_crash(run: StoredRun) -> Affected:
    return POSSIBLY if re.search(r'"crashes": ?[1-9]', run.text("ps/script.json")) else NO


def first_of_several_values(run: StoredRun) -> Affected:
    doubts = run.text("ps/caveats.json")
    return POSSIBLY if re.search("has two values in round|matches both|not a whole number", doubts) else NO


def round_after_score(run: StoredRun) -> Affected:
    lines = []
    with suppress(ValueError, KeyError):
        lines = list(json.loads(run.text("ps/script.json"))["matched"].items())
    of_rounds = {line for pattern, line in lines if is_numbered([pattern])}
    is_shared = any(line in of_rounds for pattern, line in lines if not is_numbered([pattern]))
    return POSSIBLY if is_shared and next(run.events("evaluation"), {}).get("step") == 0 else NO


def peers_on_pooled_tests(run: StoredRun) -> Affected:
    plan = ScoringPlan.recorded(next(run.events("start"), {})) if run.declares("_own_models_") else None
    return yes_if(plan and plan.client_samples == OWN and not plan.client_mean)


def backdoor_of_unused_model(run: StoredRun) -> Affected:
    if run.choice("attack").get("_acts_on_") != "samples":
        return NO
    if plan := ScoringPlan.recorded(next(run.events("start"), {})):
        return yes_if(plan.tests_backdoor_at_clients)
    return yes_if(run.declares("_personal_") and "client_models" not in run.conf.get("scores", ()))
