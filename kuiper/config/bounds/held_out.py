"""Find the changes that let a job score on samples that its parent, or the run of its `init_from`, has trained on."""

from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatch
from typing import Any

from kuiper.compat.keys import comparable, data_seed, with_defaults
from kuiper.config.sizes import may_go_by_client
from kuiper.errors import SpecError
from kuiper.results.seed_references import conf_of_all_seeds

_SEEDS, _LOADERS = ("seed", "data_seed"), ("dataset", "client_dataset")
_SAMPLES = (*_SEEDS, "dataset", "dataset.*")
"""Patterns of the keys that decide which samples a data set has, and which of them are for training."""
_SAME_SAMPLES = ("root", "download", "storage", "augment", "normalize", "standardise", "resize", "channels_last")
"""Parameters of the built-in data sets that do not."""
_SHARDS = ("validation", "client_holdout", "client_dataset*", "num_workers", "partition*")
_BUILT_IN, _SPLIT_BY_SEED = "kuiper.data.datasets.", "kuiper.data.datasets.small."
_GENERATED = "kuiper.data.datasets.synthetic."


def refuse_leaks(old: Mapping[str, Any], new: Mapping[str, Any], changed: Sequence[str], validated: bool) -> None:
    """Raise SpecError if a fork would draw a test, validation or held-out set other than its parent's.

    Args:
        old, new: job_conf of the parent and of the fork.
        validated: the parent had a validation set, which may be its data set's own.
    """
    old, new = with_defaults(old), with_defaults(new)
    built_in = all(conf["dataset"]["_target_"].startswith(_BUILT_IN) for conf in (old, new))
    if built_in and "dataset" in changed:  # these have no samples in common
        return
    for name, key in _leaks(old, new, changed, validated):
        remedy = f"add `-o data_seed={data_seed(old)}`" if key in _SEEDS else f"keep the parent's {key}"
        raise SpecError(
            f"a fork cannot change {key}: its {name} could then hold samples that its parent has trained on",
            f"{remedy}, or submit a new job",
        )


def data_settings(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the part of a run's job_conf that `leak_of_weights` compares."""
    conf = with_defaults(config["conf"])
    patterns = (*_SAMPLES, *_SHARDS, "client_test", "num_byzantine", "byzantine")
    loaders = comparable(with_defaults(conf_of_all_seeds(config)))
    return {key: conf[key] for key in conf if _matches(key, patterns)} | {key: loaders[key] for key in _LOADERS}


def leak_of_weights(
    old: Mapping[str, Any], new: Mapping[str, Any], changed: Sequence[str], equal_sets: Sequence[str], validated: bool
) -> str:
    """Return the caveat of a job whose initial weights were trained on samples that it scores on, or "".

    Args:
        old, new: `data_settings` of the earlier run and of the job.
        equal_sets: those of "train" and "test" that have the same digest in both.
        validated: the job has a validation set, which may be its data set's own.
    """
    target, of_loader = new["dataset"]["_target_"], [key for key in changed if key.partition(".")[0] in _LOADERS]
    is_same_source = all(key.partition(".")[2] in _SAME_SAMPLES and key != "dataset.root" for key in of_loader)
    is_same_source |= target.startswith(_SPLIT_BY_SEED) and "dataset" not in changed
    has_new_seed = old["seed"] != new["seed"] or data_seed(old) != data_seed(new)
    remedy = f"write `data_seed: {data_seed(old)}`"
    if "train" in equal_sets:
        changed = [key for key in changed if key not in of_loader]
    elif not is_same_source or target.startswith(_GENERATED):
        return ""
    elif has_new_seed and not equal_sets and (_has_own_loader(new) or "${seed}" in str(new["dataset"])):
        return f"the test set depends on the seed, so the run of init_from may have trained on it; {remedy}"
    if not (leaks := list(_leaks(old, new, changed, validated and "train" not in equal_sets))):
        return ""
    sets = " and ".join(dict.fromkeys(name for name, _ in leaks))
    if keys := ", ".join(dict.fromkeys(key for _, key in leaks if key not in _SEEDS)):
        remedy = f"give both runs the same {keys} and data_seed"
    return f"the run of init_from has trained on samples of this job's {sets}; {remedy}"


def _leaks(
    old: Mapping[str, Any], new: Mapping[str, Any], changed: Sequence[str], validated: bool
) -> Iterator[tuple[str, str]]:
    """Yield each set that is drawn differently, with each key that causes this."""
    harmless = {f"dataset.{name}" for name in _SAME_SAMPLES if new["dataset"]["_target_"].startswith("kuiper.")}
    harmless |= {key for key in ("validation", "client_holdout") if _only_shrinks(key, old, new)}
    for name, patterns in _deciding_keys(old, new, validated):
        for key in _without_unused_seeds(old, new, changed):
            if key not in harmless and _matches(key, patterns):
                yield name, key


def _without_unused_seeds(old: Mapping[str, Any], new: Mapping[str, Any], changed: Sequence[str]) -> list[str]:
    """Return the changed keys, with a seed only if it gives the data another seed."""
    cause = "data_seed" if "data_seed" in changed else "seed"
    return [key for key in changed if key not in _SEEDS or (key == cause and data_seed(old) != data_seed(new))]


def _matches(key: str, patterns: Sequence[str]) -> bool:
    return any(fnmatch(key, pattern) for pattern in patterns)


def _has_own_loader(conf: Mapping[str, Any]) -> bool:
    return bool(conf.get("client_dataset")) or not conf["dataset"]["_target_"].startswith("kuiper.")


def _only_shrinks(key: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> bool:
    """Return True if a set becomes a part of the parent's. Samples that leave `validation` change all shards."""
    return bool(new[key] < old[key]) and not (key == "validation" and new["client_holdout"])


def _deciding_keys(
    old: Mapping[str, Any], new: Mapping[str, Any], validated: bool
) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield each set of the fork that is drawn at random, with the patterns of the keys that decide it."""
    if new["dataset"]["_target_"].startswith(_SPLIT_BY_SEED):
        yield "test set", _SAMPLES
    if "pooled" in (old["client_test"], new["client_test"]):
        yield "test set", ("client_test",)
    if new["validation"] or (validated and not old["validation"]):
        by_client = may_go_by_client(old) or may_go_by_client(new)
        sizes = ("partition", "partition.m*_samples") if by_client else ()
        yield "validation set", (*_SAMPLES, "validation", *sizes)
    if new["client_holdout"]:
        attackers = ("num_byzantine", "byzantine") if new["partition_among"] == "honest" else ()
        yield "clients' held-out sets", (*_SAMPLES, *_SHARDS, *attackers)


def split_warnings(old: Mapping[str, Any], new: Mapping[str, Any], changed: Sequence[str]) -> Iterator[str]:
    """Yield a warning if the user's own code splits the data, and may now do so in another way."""
    keys = [key for key in _without_unused_seeds(old, new, changed) if key.partition(".")[0] in (*_SEEDS, *_LOADERS)]
    if keys and _has_own_loader(new):
        yield f"if your data set's split depends on {keys[0]}, the fork is tested on samples that its parent trained on"
