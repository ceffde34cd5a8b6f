"""Functions that tell whether a correction affects a run that lacks it. The table in this package describes each."""

from enum import IntEnum

from kuiper.results.corrections.stored_run import StoredRun
from kuiper.results.script_options import Options, option_of


class Affected(IntEnum):
    """The answer of a detector. `min` of several answers says whether all of them hold."""

    NO = 0
    POSSIBLY = 1
    YES = 2


NO, POSSIBLY, YES = Affected


def yes_if(condition: object) -> Affected:
    return YES if condition else NO


def unrecognised(run: StoredRun) -> Affected:
    """Stand for a correction that leaves no trace in a run's files. Only docs/corrections.md describes its runs."""
    return NO


def dropped_false_flag(run: StoredRun) -> Affected:
    script = run.conf.get("script") if run.mentions("command_line") else None
    flags = [name for name, value in script["flags"].items() if value is False] if script else []
    dropped = [name for name in flags if f"${{script.flags.{name}}}" not in run.conf["script"]["command"]]
    options = Options(run.own_sources() if dropped else ())
    return POSSIBLY if any(options.words_for_false(option_of(name)) != [] for name in dropped) else NO


def own_step(run: StoredRun) -> str:
    """Return `train_step` or `local_update` if a run has one, or else ""."""
    return next((key for key in ("train_step", "local_update") if run.conf.get(key)), "")


def has_own_data(run: StoredRun) -> bool:
    return bool(run.choice("client_dataset")) or not run.choice("dataset").get("_target_", "").startswith("kuiper.")


def mean_local_loss(run: StoredRun) -> Affected:
    return yes_if(run.mentions("federated.QFedAvg") and run.choice("algorithm").get("q"))
