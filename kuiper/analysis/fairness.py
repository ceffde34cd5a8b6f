"""Notes on the conditions that differ between methods, although the spec does not ask for that."""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import combinations, product
from pathlib import Path
from typing import Any

from kuiper._base.grouping import grouped
from kuiper.analysis.labels import show
from kuiper.analysis.units import number
from kuiper.config.local_work import are_unequal, family, is_written, planned_work
from kuiper.identity.configuration import effective, forked_at
from kuiper.results.conditions import Conditions, conditions_in
from kuiper.results.notes import Note, as_note, first_few
from kuiper.results.settings import Settings, equalizing_line, recorded

_COLUMN = ("attack", "num_byzantine", "dataset", "partition", "devices")
_SPLIT = (
    "client_dataset", "num_workers", "partition_among", "byzantine", "byzantine_data", "validation", "client_holdout",
    "client_test",
)  # fmt: skip
_METHOD = ("algorithm", "local_update", "train_step", "peer_update")
_MOST_VARIANTS = 8  # A search may have hundreds.
_OPTIONS = {
    "optimizer": "", "momentum": "momentum ", "weight_decay": "weight decay ",
    "lr": "learning rate ", "last_lr": "final learning rate ", "optimizer_state": "",
}  # fmt: skip
_TORCH_OPTIMIZERS = (
    "Adadelta", "Adafactor", "Adagrad", "Adam", "Adamax", "AdamW", "ASGD", "LBFGS", "Muon", "NAdam", "RAdam", "RMSprop",
    "Rprop", "SGD", "SparseAdam",
)  # fmt: skip
_STATES = {"kept": "optimizer state that lasts between rounds", "reset": "a new optimizer state in each round"}


@dataclass
class Measured:
    """A run, as far as it is compared here. It may still be training."""

    folder: Path
    config: Mapping[str, Any]
    conditions: Conditions
    settings: Settings

    @classmethod
    def of_record(cls, folder: Path, config: Mapping[str, Any], events: Sequence[Mapping[str, Any]]) -> Measured:
        start = next((event for event in events if event.get("event") == "start"), {})
        return cls(folder, config, conditions_in(events, forked_at(config)), recorded(start))

    @cached_property
    def conf(self) -> dict[str, Any]:
        return effective(self.config["conf"])

    @property
    def name(self) -> str:
        return show(self._own_loop or self.conf["train_step"] or self.conf["algorithm"])

    @property
    def _own_loop(self) -> Any:
        return self.conf["local_update"] or self.conf.get("peer_update")

    @property
    def has_own_loop(self) -> bool:
        return bool(self._own_loop) or not self.conf["algorithm"]["_target_"].startswith("kuiper.")

    def values(self, *keys: str) -> str:
        return repr([self.conf.get(key) for key in keys])


def condition_notes(runs: Sequence[Measured]) -> list[Note]:
    """Return at most one note for each kind of difference."""
    known = [run for run in runs if run.conditions["split"]]
    columns = [*grouped(known, lambda run: (family(run.config["conf"]), run.values(*_COLUMN, *_SPLIT))).values()]
    batch, aggregation = ("batch_size", "grad_accumulation"), ("aggregator", "pre_aggregator")
    return [
        *(_digest_note(columns, "split", "training") or _digest_note(columns, "scored", "scored")),
        *_note("different work", columns, batch, _work),
        *_note("different optimizers", columns, (), _optimizer),
        *_note("different weighting", columns, aggregation, partial(_weights, runs=known)),
        *_note("different utilities", columns, ("selector",), _utility),
        *_initial_model_note(known),
    ]


def _pairs(column: Sequence[Measured], governing: Sequence[str]) -> Iterator[tuple[Measured, Measured]]:
    """Yield a run each of any two methods that agree in the governing keys. A built-in method comes first."""
    trained = sorted((run for run in column if run.conditions["nodes"]), key=lambda run: run.has_own_loop)
    for group in grouped(trained, lambda run: run.values(*governing)).values():
        variants = [runs[0] for runs in grouped(group, lambda run: run.values(*_METHOD)).values()]
        # The variants of one method, which only give it other arguments, are the experiment itself.
        methods = grouped(variants, lambda run: tuple(show(run.conf.get(key)) for key in _METHOD)).values()
        for first, second in combinations(methods, 2):
            yield from product(first[:_MOST_VARIANTS], second[:_MOST_VARIANTS])


def _note(
    code: str, columns: Sequence[Sequence[Measured]], governing: Sequence[str], describe: Callable[..., Note | str]
) -> list[Note]:
    """Return a note that describes the first pair of methods that differ, and names the others."""
    found = [(text, *pair) for column in columns for pair in _pairs(column, governing) if (text := describe(*pair))]
    if not found:
        return []
    text, base, first = found[0]
    fact, advice = as_note(text).fact, as_note(text).advice.replace("`", "")
    others = {other.name for _, one, other in found if one.name == base.name} - {base.name, first.name}
    fact += f" Also different from {base.name}: {first_few(sorted(others))}." if others else ""
    return [Note(code, fact, dict.fromkeys(run.folder for _, *pair in found for run in pair), advice=advice)]


def _digest_note(columns: Sequence[Sequence[Measured]], name: str, adjective: str) -> list[Note]:
    def governing(run: Measured) -> str:
        conf = run.conf
        follows_seed = name == "scored" or conf["num_byzantine"] or conf.get("data_seed") is None
        keys = ["task", "init_from", "data_seed", "label_noise", *["seed"] * bool(follows_seed)]
        keys += ["model"] * ("pretrained" in conf["model"]["_target_"])  # It tokenizes the samples.
        scoring = run.conditions["scored_on"], conf.get("scored_clients"), conf["algorithm"].get("evaluated_peers")
        return run.values(*keys) + repr(scoring) * (name == "scored")

    for first, *rest in (group for column in columns for group in grouped(column, governing).values()):
        if other := next((run for run in rest if run.conditions[name] != first.conditions[name]), None):
            both = (f"{run.config['job']['job_name']} (digest {run.conditions[name][:8]})" for run in (first, other))
            text = (
                f"The {adjective} samples differ between {' and '.join(both)}, although their data has the same "
                "settings and seed."
            )
            advice = "Use the same files, and seed every generator in your dataset and partition."
            return [Note("different samples", text, (first.folder, other.folder), advice=advice)]
    return []


def _own_work(run: Measured) -> tuple[float, float, float]:
    """Return the samples, steps and epochs of a round, without Ditto's second model; NaN where they are unknown."""
    models = 2 if run.conf["algorithm"]["_target_"].endswith(".Ditto") else 1
    values = (run.conditions[name] for name in ("samples", "steps", "epochs"))
    samples, steps, epochs = (math.nan if each is None else each / models for each in values)
    return samples, steps, epochs


def _unequal_work(base: Measured, other: Measured) -> str:
    """Return the measure of local work in which two runs differ: "epochs", "steps" or ""."""
    samples, steps, epochs = zip(_own_work(base), _own_work(other), strict=True)
    has_equal_plan = planned_work(base.conf) == planned_work(other.conf)
    if has_equal_plan and not (base.has_own_loop or other.has_own_loop):
        return ""
    # kuiper fills the last batch of an epoch, which a DataLoader leaves short. A selector may prefer large clients.
    is_padding = abs(samples[0] - samples[1]) < base.conf["batch_size"] and not are_unequal(*steps)
    if are_unequal(*samples) and are_unequal(*epochs) and not is_padding:
        return "epochs"
    is_by_size = are_unequal(*samples) and not are_unequal(*epochs)
    return "steps" if are_unequal(*steps) and not is_by_size else ""


def _work(base: Measured, other: Measured) -> Note | str:
    plans = [planned_work(run.conf) for run in (base, other)]
    is_meant = plans[0] != plans[1] and is_written(base.config, plans[0][0]) and is_written(other.config, plans[1][0])
    if is_meant or not (measure := _unequal_work(base, other)):
        return ""
    (_, base_steps, base_epochs), (samples, steps, epochs) = _own_work(base), _own_work(other)
    if measure == "epochs":
        text = f"{other.name} trains {number(epochs)} epochs per round, {base.name} {number(base_epochs)}."
    else:
        text = f"{other.name} takes {number(steps)} optimizer steps per round, {base.name} {number(base_steps)}."
    remedies = (
        [f"let {other.name} take one step per item of its batches argument"] if other.conf["local_update"] else []
    )
    if "local_steps" in base.conf["algorithm"] and not base.has_own_loop and samples != 0:
        batch = base.conditions["batch_size"]
        key, value = "local_steps", float(math.ceil(samples / batch if math.isnan(steps) else steps))
        if math.isnan(epochs) and plans[0][0] == "local_epochs":
            epochs = steps * base_epochs / base_steps  # These give the baseline as many steps.
        if not other.has_own_loop:
            key, value = plans[1]
        elif epochs > 0 and (plans[0][0] == "local_epochs" or not (epochs % 1 or is_written(base.config, key))):
            key, value = "local_epochs", math.floor(round(100 * epochs, 6)) / 100 or epochs
        own_batch = other.conditions["batch_size"] or batch
        more = f" and batch_size: {own_batch:.0f}" if are_unequal(batch, own_batch) else ""
        if (key, plans[0][0]) == ("local_steps", "local_epochs"):
            more += " and algorithm.local_epochs: null"
        remedies.append(f"write algorithm.{key}: {value:g}{more} for {base.name} only")
    return Note("different work", text, advice=f"For equal work, {', or '.join(remedies)}." if remedies else "")


def _optimizer(base: Measured, other: Measured) -> Note | str:
    of_lightning = any("configure_optimizers" in run.values("optimizer") for run in (base, other))

    def governing(run: Measured, name: str) -> Any:
        options = dict(run.conf["optimizer"])
        lr = options.pop("lr", None)
        length = run.values("steps", "rounds", "epochs"), run.conditions["rounds"]
        rate = lr, options.get("groups"), options["_name_"], run.values("schedule"), length[0]
        state = options, run.conf["algorithm"].get("momentum", "kept")
        return {"lr": rate, "last_lr": (rate, length), "optimizer_state": state}.get(name, options)

    def is_meant(name: str) -> bool:
        return governing(base, name) != governing(other, name) and (name == "last_lr" or not of_lightning)

    def is_unexplained(name: str) -> bool:
        values = [run.conditions[name] for run in (base, other)]
        if None in values or show(values[0]) == show(values[1]) or is_meant(name):
            return False
        if name == "optimizer_state" and "none" in values:  # The class or the momentum differs.
            return False
        if name == "last_lr" and (
            "Plateau" in base.values("schedule") or base.conditions["lr"] != other.conditions["lr"]
        ):
            return False
        return not any(_is_on_axis(run, run.conditions[name]) for run in (base, other))

    if not (other.has_own_loop or of_lightning) or not (names := list(filter(is_unexplained, _OPTIONS))):
        return ""
    usual, own = (", ".join(_option(name, run.conditions[name]) for name in names) for run in (base, other))
    fact = f"{other.name} trains with {own}; {base.name} with {usual}."
    if names == ["optimizer"] and other.conditions["optimizer"].removeprefix("Nesterov ") not in _TORCH_OPTIMIZERS:
        return fact  # The user's own class is the method, which the remedy would remove.
    remedy = (
        "use the optimizer argument unchanged" if other.conf["local_update"] else "use the job's optimizer unchanged"
    )
    if of_lightning:
        remedy = "set optimizer in job_conf, which replaces configure_optimizers"
    elif not base.has_own_loop and all(keys := [_key_of(name, base) for name in names]):
        lines = " and ".join(f"{key}: {show(other.conditions[name])}" for key, name in zip(keys, names, strict=True))
        remedy += f", or write {lines} for {base.name}"
    return Note("different optimizers", fact, advice=f"For equal optimizers, {remedy}.")


def _option(name: str, value: Any) -> str:
    return _STATES[value] if name == "optimizer_state" else _OPTIONS[name] + show(value)


def _key_of(name: str, run: Measured) -> str:
    """Return the key that sets a condition of a built-in method's optimizer, or "" if it has none."""
    if name == "optimizer_state":
        return "algorithm.momentum" if run.conf["algorithm"].get("momentum") in ("kept", "mixed", "reset") else ""
    return f"optimizer.{name}" if name in run.conf["optimizer"] else ""


def _is_on_axis(run: Measured, value: Any) -> bool:
    """Return True if the study varies or tunes an argument of the run's method, and has given it this value."""
    axes = (axis.split(".") for axis in run.config["job"].get("cell", {}))
    given = [(run.conf[path[0]] or {}).get(path[-1]) for path in axes if path[0] in ("algorithm", "local_update")]
    return show(value) in map(show, given)


def _weights(base: Measured, other: Measured, runs: Sequence[Measured]) -> Note | str:
    pair, key = (base, other), "algorithm.weighting"
    used = [run.conditions["weighting"] for run in pair]
    matters = all(key in run.settings and run.settings[key].matters for run in pair)
    matters &= all(show(run.conf.get(name)) == "none" for run in pair for name in ("server_update", "central_dp"))
    if not matters or {*used} != {"samples", "uniform"} or any(is_written(run.config, "weighting") for run in pair):
        return ""
    first, second = (show(run.conf["algorithm"]) for run in pair)
    value = used[1] if used[1] != other.settings[key].value else used[0]  # A subclass may ignore the key.
    line = equalizing_line(key, value, [run.config for run in runs])
    fact = f"The weighting of clients is {used[1]} in {second}, and {used[0]} in {first}."
    return Note("different weighting", fact, advice=f"For equal weights, write {line}.")


def _utility(base: Measured, other: Measured) -> Note | str:
    by_sample, by_mean = sorted((base, other), key=lambda run: run.conditions["utility"] == "mean loss")
    if (by_sample.conditions["utility"], by_mean.conditions["utility"]) != ("loss of each sample", "mean loss"):
        return ""
    key = "local_update" if by_mean.conf["local_update"] else "train_step"
    fact = (
        f"The selector's utility comes from the mean loss with {by_mean.name}, and from the loss of each sample with "
        f"{by_sample.name}, so they get different clients."
    )
    return Note("different utilities", fact, advice=f"For equal utilities, write the baseline as a {key} too.")


def _initial_model_note(runs: Sequence[Measured]) -> list[Note]:
    def should_vary(run: Measured) -> bool:
        model = run.conf["model"]
        is_loaded = run.conf["init_from"] or model.get("weights") or "pretrained" in repr(model)
        return not (is_loaded or run.config["job"].get("parent") or model["_target_"].startswith("kuiper."))

    for group in grouped(filter(should_vary, runs), lambda run: run.values("model", "dataset")).values():
        seeds = {run.conf["seed"] for run in group}
        if len(seeds) > 1 and len({run.conditions["initial_model"] for run in group}) == 1:
            text = (
                f"All {len(seeds)} seeds of {show(group[0].conf['model'])} start from the same weights, so the "
                "intervals leave out the initialization."
            )
            advice = "Unless they are pretrained, remove the model's fixed seed."
            return [Note("one initial model", text, (run.folder for run in group), advice=advice)]
    return []
