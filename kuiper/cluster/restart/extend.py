"""Check that finished runs can be trained longer, with the result of a run that had that length from the start."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.restart.stored_spec import hash_as_submitted, whole_spec
from kuiper.cluster.runs import studies
from kuiper.cluster.runs.causes import diverged_in_evaluation
from kuiper.cluster.runs.ledger import Job, config_of, unit_of
from kuiper.cluster.runs.run_state import RunState
from kuiper.cluster.runs.submits import readers
from kuiper.errors import ConflictError, SpecError, Unreachable
from kuiper.identity.configuration import differing
from kuiper.kinds import kind_of
from kuiper.results.early_end import EarlyEnd, early_end_text, is_paused
from kuiper.spec.job_conf import LENGTHS


def extended(jobs: Sequence[Job], lengths: Mapping[str, Any]) -> dict[str, str]:
    """Return the new `spec_hash` by run id of each job that does not have these lengths yet. Nothing is changed.

    Raises:
        SpecError: the length is invalid or not greater, or it has entered the steps so far.
        ConflictError: a job has not finished, has no checkpoint of its last step, or is shared by several submits.
    """
    configs = [(job, config_of(job)) for job in jobs]
    for kind in (kind_of(config) for _, config in configs):
        kind.require(kind.has_checkpoints, "train it longer", "submit its spec with another value of the script's flag")
    shorter = [(job, config) for job, config in configs if {**config["conf"], **lengths} != config["conf"]]
    for name, job in {job.series: job for job, _ in shorter}.items():
        study = studies.load(job.paths.log_path / name) if name else None
        if study and study.search and not job.smoke:
            raise SpecError(f"{job.job_name} belongs to a search, whose runs must stay comparable", _fork(job, lengths))
    _refuse_shared([job for job, _ in shorter], lengths)
    hashes = {job.run_id: _longer_hash(job, config, lengths) for job, config in shorter}
    ends = in_parallel(lambda job: _check_record(job, lengths), [job for job, _ in shorter])
    if ends and all(end and not is_paused(end) for end in ends):  # In a study, the other runs may still gain.
        job, end = shorter[0][0], ends[0]
        message = f"{job.job_name} {early_end_text(end, unit_of(job))}, so a greater length trains nothing"
        raise SpecError(message, _fork(job, {**lengths, end["cause"]: "null"}))
    return hashes


def _refuse_shared(jobs: Sequence[Job], lengths: Mapping[str, Any]) -> None:
    shown = {path: readers(path) for path in {job.paths.log_path for job in jobs}}
    for job in jobs:
        if len(sharing := shown[job.paths.log_path].get(job.run_dir, ())) > 1:
            names = " and ".join(map(str, sharing))
            remedy = f"`kuiper submit SPEC {' '.join(_options(lengths))}` trains it anew; or {_fork(job, lengths)}"
            raise ConflictError(f"{names} share the run {job.run_id}, so a new length would change each", remedy)


def _longer_hash(job: Job, config: Mapping[str, Any], lengths: Mapping[str, Any]) -> str:
    """Compose the run's spec with the old and the new length, and return the identity of the longer run."""
    from kuiper.config.compose import compose  # imports Hydra

    conf = config["conf"]
    key = next(key for key in LENGTHS if conf[key] is not None)
    if list(lengths) != [key]:
        raise SpecError(f"{job.job_name} counts its length in {key}", f"give only `-o {key}=N`")
    before = replace(whole_spec(job, config), parent=config["job"].get("parent"))
    after = replace(whole_spec(job, config, _options(lengths)), parent=before.parent)
    old, new = compose(before), compose(after)
    if new["conf"][key] < conf[key]:
        remedy = "give a greater number" + f", or {_fork(job, lengths)}" * bool(config["job"].get("extended"))
        raise SpecError(f"{key} is {conf[key]} in {job.job_name}, and cannot become smaller", remedy)
    if following := [name for name in differing(old, new) if name != key]:
        raise _refusal(job, f"{', '.join(following)} is computed from {key}", lengths)
    placed = {"processes": config["job"].get("first_placement", config["processes"])}
    if hash_as_submitted(job, config, before, old | placed) != job.spec_hash:  # no spec describes it, so no reuse
        return f"{job.spec_hash[:20]}+{new['conf'][key]}"
    return hash_as_submitted(job, {**config, "conf": conf | {key: new["conf"][key]}}, after, new | placed)


def _check_record(job: Job, lengths: Mapping[str, Any]) -> EarlyEnd:
    """Return the run's early end, or {}."""
    state, name = RunState(job.run_dir, job), f"{job.job_name} {job.run_id}"
    if state.unreachable:
        raise Unreachable(f"{', '.join(sorted(state.unreachable))} cannot be reached", "resume when it is back")
    marks = [each for each in state.record if each.get("event") in ("step", "resumed", "end")]
    last: dict[str, Any] = marks[-1] if marks else {}
    if last.get("event") != "end":
        raise ConflictError(f"{name} has not finished", f"wait for it or `kuiper resume {job.run_id}`, then extend it")
    if (why := state.why_skipped()) or last["step"] not in state.steps():
        remedy = f"`kuiper submit SPEC {' '.join(_options(lengths))}` trains it anew; "
        remedy += "later jobs with `recover: true` keep their last checkpoint"
        raise ConflictError(f"{name} has no checkpoint of its last step{why and ': ' + why}", remedy)
    if reason := last.get("length_dependence"):
        raise _refusal(job, reason, lengths)
    if any(each["step"] == last["step"] and diverged_in_evaluation(each) for each in state.events("diverged")):
        raise _refusal(job, "its last evaluation has marked it as diverged", lengths)
    return last.get("early_end") or {}


def _options(lengths: Mapping[str, Any]) -> list[str]:
    return [f"{key}={value}" for key, value in lengths.items()]


def _refusal(job: Job, reason: str, lengths: Mapping[str, Any]) -> SpecError:
    message = f"{job.job_name} cannot be trained longer with the result of a longer run: {reason}"
    return SpecError(message, _fork(job, lengths))


def _fork(job: Job, lengths: Mapping[str, Any]) -> str:
    return f"continue it as a new run: `kuiper fork {job.run_id} -o {' -o '.join(_options(lengths))}`"
