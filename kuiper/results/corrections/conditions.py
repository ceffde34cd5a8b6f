"""Detectors for the runs before 0.13.0 whose samples or attacks were not those that their code and spec state."""

import re

from kuiper.results.corrections.detectors import NO, POSSIBLY, YES, Affected, has_own_data, own_step
from kuiper.results.corrections.stored_run import StoredRun

_RANDOM_TRANSFORM = re.compile(r"Random[A-Z]|Jitter|Augment|albumentations")
_PLACEHOLDER = r"= ?(None|False|True|-?[01]|\(\)|\[\]|\{\})\s*[,)]"
_READS_SAMPLES = re.compile(r"local_data|\.dataset\b")
_HASHES = re.compile(r"\b(Counter|defaultdict|setdefault|set)\(")
_OF_NODE = {"local_data", "byzantine"}
_KEPT_DEFAULTS = {
    "train_step": _OF_NODE,
    "local_update": _OF_NODE,
    "peer_update": _OF_NODE,
    "evaluate": {"local_data", "node"},
    "server_message": {"send"},
    "aggregator": {"samples", "layers"},
    "attack": {"model", "step"},
}
_ON_WAVEFORMS = {"amplitude", "speed", "background_noise"}


def scored_with_training_transforms(run: StoredRun) -> Affected:
    if not (run.conf.get("validation") or run.conf.get("client_holdout")):
        return NO
    if run.choice("dataset").get("_name_") == "google_speech":
        return YES if _ON_WAVEFORMS.intersection(run.choice("dataset").get("augment") or ()) else NO
    return POSSIBLY if has_own_data(run) and any(map(_RANDOM_TRANSFORM.search, run.used_sources())) else NO


def paired_unequal_lists(run: StoredRun) -> Affected:
    if not (run.declares("_by_client_") and has_own_data(run)) or run.choice("client_dataset"):
        return NO
    scored = next((each for each in run.events("evaluation") if "nodes_set" in each), {})
    return POSSIBLY if scored.get("nodes_set") == "test" and scored.get("nodes_left_out") else NO


def kept_default_argument(run: StoredRun) -> Affected:
    unused = set() if run.conf.get("num_byzantine") else {"byzantine"}
    if any(map(run.choice, ("server_update", "server_message", "peer_update"))):
        unused.add("node")  # It replaced the default in these jobs.
    for key, names in _KEPT_DEFAULTS.items():
        module, _, function = run.choice(key).get("_target_", "").rpartition(".")
        if not module.startswith("kuiper.") and (kept := "|".join(names - unused - run.choice(key).keys())):
            signature = rf"def ({re.escape(function)}|__call__)\([^)]*\b({kept})\b[^,)]*{_PLACEHOLDER}"
            if module and re.search(signature.encode(), run.own_source(module)):
                return POSSIBLY
    return NO


def kept_poison(run: StoredRun) -> Affected:
    attack = run.choice("attack")
    has_window = (attack.get("start") or 1) > 1 or attack.get("end") or (attack.get("every") or 1) > 1
    if not (attack.get("_acts_on_") == "samples" and has_window and own_step(run)):
        return NO
    return POSSIBLY if any(map(_READS_SAMPLES.search, run.used_sources())) else NO


def hashed_tensor_labels(run: StoredRun) -> Affected:
    if not (own_step(run) or run.choice("evaluate")) or has_own_data(run):
        return NO
    return POSSIBLY if any(_READS_SAMPLES.search(text) and _HASHES.search(text) for text in run.used_sources()) else NO
