"""Groups of runs that are seeds of one configuration, and names for groups whose settings look alike."""

import math
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import combinations
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.analysis.inputs import changed_inputs, input_axes, input_versions
from kuiper.analysis.runs import Run, read_json
from kuiper.cluster.prepare.used_code import UsedCode, Version
from kuiper.compat.keys import with_defaults
from kuiper.identity.configuration import configuration_key, placement
from kuiper.results.corrections import StoredRun, faults_of
from kuiper.results.notes import HIDDEN_DIFFERENCE, Note, first_few
from kuiper.results.settings import hidden_differences
from kuiper.spec.job_conf import LENGTHS


class _Identity:
    """Everything that decides which runs are averaged with one run."""

    def __init__(self, run: Run) -> None:
        job = read_json(run.folder / "job.json")
        self.key, self.seed = run.label if run.is_foreign else configuration_key(run.config), run.seed
        self.run, self.study = run, job.get("series")
        cell = {axis: value for axis, value in (job.get("cell") or {}).items() if axis != "seed"}
        self.submitted_as = (job["first"], frozenset(cell.items())) if self.study and job.get("first") else None
        self.extended_to = run.config["job"].get("extended") and _length(run)
        self.inputs = input_versions(run)
        self.faults = [fault.correction for fault in faults_of(StoredRun(run.folder, run.config))]

    @cached_property
    def code(self) -> dict[str, Version]:
        """The version of each file that the run used."""
        return UsedCode(self.run.folder).versions()

    def changes(self, other: _Identity) -> int:
        """Return the number of files that both runs used, in different versions."""
        return 0 if self.run.code_key == other.run.code_key else len(_changed([self.code, other.code]))

    def is_other_seed(self, other: _Identity) -> bool:
        """Return True if both runs belong in one mean."""
        if (
            self.seed == other.seed
            or self.run._shown_as != other.run._shown_as
            or changed_inputs([self.inputs, other.inputs])
        ):
            return False
        together = self.submitted_as and self.submitted_as == other.submitted_as
        if together and self.extended_to == other.extended_to:  # settings may refer to ${seed}
            return True
        if self.faults != other.faults:
            return False
        of_one_study = self.study and self.study == other.study  # it mixes code only with --accept-code
        return self.key == other.key and bool(of_one_study or not self.changes(other))


def by_configuration(runs: Sequence[Run]) -> list[list[Run]]:
    """Group the runs that have the same configuration and used the same code. A repeated seed begins another group."""
    known = [_Identity(run) for run in runs]
    groups: list[list[int]] = []
    begun_by: dict[Hashable, list[int]] = defaultdict(list)  # the groups, by the key and the cell of their first run
    for index in sorted(range(len(runs)), key=lambda index: bool(runs[index].degraded)):  # a repetition takes its place
        own = known[index]
        names = filter(None, (own.key, own.submitted_as))
        similar = [groups[at] for at in sorted({at for name in names for at in begun_by[name]})]
        fitting = [group for group in similar if all(own.is_other_seed(known[other]) for other in group)]
        if len(fitting) == 1:
            fitting[0].append(index)
        elif fitting:
            min(fitting, key=lambda group: own.changes(known[group[0]])).append(index)
        else:
            begun_by[own.key].append(len(groups))
            begun_by[own.submitted_as].append(len(groups))
            groups.append([index])
    return [[runs[index] for index in sorted(group)] for group in sorted(groups, key=min)]


def distinctions(groups: Sequence[Sequence[Run]], names: Sequence[Hashable]) -> list[dict[str, str]]:
    """Return more axes that tell groups with equal names apart: `fork`, `hosts`, `inputs`, `code` and `variant`."""
    found: list[dict[str, str]] = [{} for _ in groups]

    def alike() -> Iterable[tuple[Sequence[Run], Sequence[Run]]]:
        pairs = combinations(range(len(groups)), 2)
        return ((groups[a], groups[b]) for a, b in pairs if names[a] == names[b] and found[a] == found[b])

    if any(_origin(one[0]) != _origin(other[0]) for one, other in alike()):
        found = [{"fork": _origin(group[0])} for group in groups]
    if any(_hosts(one) != _hosts(other) for one, other in alike()):
        found = [{**axes, "hosts": _hosts(group)} for axes, group in zip(found, groups, strict=True)]
    if any(input_axes([one[0], other[0]])[0] for one, other in alike()):
        found = [axes | more for axes, more in zip(found, input_axes([group[0] for group in groups]), strict=True)]
    if any(_differing_files([*one, *other]) for one, other in alike()):
        digests = [str(read_json(group[0].folder / "code.json").get("digest", "unknown")) for group in groups]
        found = [{**axes, "code": digest[:8]} for axes, digest in zip(found, digests, strict=True)]
    if any(alike()):
        seen: Counter[Hashable] = Counter()
        for name, axes in zip(names, found, strict=True):
            seen[key := (name, *axes.values())] += 1
            axes["variant"] = str(seen[key])
    return found


def length_axes(runs: Sequence[Run], cell: Mapping[str, str]) -> list[dict[str, str]]:
    """Return the length of each run of a study as an axis, if `resume` has made the study's own axes misleading.

    Args:
        cell: of any of the runs.
    """
    if any(run.config["job"].get("extended") for run in runs):
        lengths = [_length(run) for run in runs]
        if lengths[0].keys() & cell.keys() or any(length != lengths[0] for length in lengths):
            return lengths
    return [{} for _ in runs]


def _length(run: Run) -> dict[str, str]:
    return {key: str(run.config["conf"][key]) for key in LENGTHS if run.config["conf"].get(key) is not None}


def fork_notes(runs: Iterable[Run]) -> list[Note]:
    """Return a sentence that names the forks, whose first steps ran with other settings than their labels say."""
    forks = [run for run in runs if run.config["job"].get("parent")]
    names = dict.fromkeys(f"{run.config['job']['job_name']} of {_origin(run)}" for run in forks)
    text = (
        f"These forks ran their first steps with their parents' settings: {', '.join(names)}. "
        "Best scores, rejection rates and reached targets count only after the fork."
    )
    return [Note("fork", text, (run.folder for run in forks))] if forks else []


def _seeds_of_scripts(runs: Iterable[Run]) -> list[list[Run]]:
    """Group the scripts that have run to their own ends, unless all have the same length."""
    scripts = (run for run in runs if run.prints_scores and run.rounds and not run.early_end)
    whole = [run for run in scripts if run.state == "SUCCEEDED"]
    return by_configuration(whole) if len({run.rounds[-1] for run in whole}) > 1 else []


def without_longer_continuations(runs: Sequence[Run]) -> list[Run]:
    """Treat a continued script as still stopped if it has gone beyond the last round of its unbroken seeds."""
    longer = set()
    for seeds in _seeds_of_scripts(runs):
        last = max((run.rounds[-1] for run in seeds if not run._is_continued), default=math.inf)
        longer |= {run.key for run in seeds if run.rounds[-1] > last}
    return [replace(run, state="STOPPED") if run.key in longer else run for run in runs]


def length_notes(runs: Sequence[Run]) -> list[Note]:
    """Return sentences that name the scripts which have ended after another round than their other seeds."""
    short: dict[Path, str] = {}
    runs = without_longer_continuations(runs)  # The summary of `submit` has the runs as they ended.
    for seeds in _seeds_of_scripts(runs):
        last = max(run.rounds[-1] for run in seeds)
        short |= {
            run.folder: f"{run.name} at round {run.rounds[-1]} of {last}" for run in seeds if run.rounds[-1] < last
        }
    fact = f"Some scripts ended before their other seeds: {first_few(list(short.values()))}."
    advice = "See their `logs`; a shell script hides a failure unless it has `set -eo pipefail`."
    notes = [Note("different rounds", fact, short, advice=advice)] if short else []
    longer = [run for run in runs if run._is_continued and run.state == "STOPPED" and run.rounds]
    names = first_few([f"{run.name} to round {run.rounds[-1]}" for run in longer])
    fact = f"Some scripts continued beyond the last round of their unbroken seeds, and are left out: {names}."
    left_out = Note("different rounds", fact, (run.folder for run in longer), advice="`retry` starts them afresh.")
    return [*notes, left_out] if longer else notes


def compression_notes(runs: Iterable[Run]) -> list[Note]:
    """Return a sentence that names the compressors that took no time on a virtual clock, if there are any."""
    confs = {run.folder: with_defaults(run.config["conf"]) for run in runs}
    compressed = {at: conf for at, conf in confs.items() if conf["clock"] == "virtual" and registry.compresses(conf)}
    free = {at: conf["compressor"]["_name_"] for at, conf in compressed.items() if not registry.compression_cost(conf)}
    if not free:
        return []
    which = ", ".join(dict.fromkeys(free.values())) + (
        " in runs without compression_cost" if len(free) < len(compressed) else ""
    )
    text = f"Compression took no virtual time ({which})."
    return [Note("free compression", text, free, advice="To calibrate its cost, run plan with --measure.")]


def difference_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a note for each hidden difference."""
    found = hidden_differences([(run.config, run.inferred) for run in runs])
    notes = []
    for each in found:
        code = "unweighted" if each.is_inherent else HIDDEN_DIFFERENCE
        folders = [runs[index].folder for index in each.jobs]
        # Tables and figures show notes as plain text.
        fact, advice = each.fact.replace("`", ""), each.advice.replace("`", "")
        notes.append(Note(code, fact, folders, advice=advice, about=each.key))
    return notes


def caveat_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a sentence for each kind of caveat, explained by the first run that has it."""
    notes = []
    for label in dict.fromkeys(label for run in runs for label in run.caveats):
        first, *others = (run for run in runs if label in run.caveats)
        which = first.config["job"]["job_name"] + (f" and {len(others)} more" if others else "")
        explanation = f"{first.caveats[label].rstrip('.')}."  # The run wrote it for the author, often with a remedy.
        folders = [run.folder for run in (first, *others)]
        notes.append(Note(label, f"{label.capitalize()} in {which}:", folders, advice=explanation))
    return notes


def code_notes(runs: Sequence[Run]) -> list[Note]:
    """Return a sentence that names the files that several runs used with different contents, if there are any."""
    files = sorted(_differing_files(runs), key=lambda name: (name.startswith("kuiper/"), name))
    fact, advice = "The runs used different code:", f"{first_few(files)}."
    return [Note("different code", fact, (run.folder for run in runs), advice=advice)] if files else []


def _differing_files(runs: Sequence[Run]) -> set[str]:
    """Return the files that some runs used in different versions."""
    if len({run.code_key for run in runs}) < 2:
        return set()
    return _changed(UsedCode(run.folder).versions() for run in runs)


def _changed(codes: Iterable[Mapping[str, Version]]) -> set[str]:
    first: dict[str, Version] = {}
    return {name for code in codes for name, version in code.items() if first.setdefault(name, version) != version}


def _origin(run: Run) -> str:
    parent = run.config["job"].get("parent")
    return f"{parent['job_name']}@{parent['step']}" if parent else "none"


def _hosts(group: Sequence[Run]) -> str:
    """Return the hosts on which the seeds of a configuration began, and those that any moved to: `a+b → 2×a`."""
    first = _counted_hosts(placement(group[0].config))
    later = {_counted_hosts(run.config["processes"]) for run in group if placement(run.config)} - {first}
    return f"{first} → {' or '.join(sorted(later))}" if later else first


def _counted_hosts(processes: Iterable[Mapping[str, Any]]) -> str:
    """Return the hosts of real processes with their number on each, such as `a+2×b`."""
    counts = Counter(process["host"] for process in processes)
    return "+".join(host if count == 1 else f"{count}×{host}" for host, count in counts.items()) or "any"
