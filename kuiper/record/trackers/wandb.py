"""Weights & Biases: one run per job, under the job's run_id, so that a resumed job goes on in it.

The jobs of a study are a group. Each is named after its cell, and has the values of the axes as tags, such as
`attack=alie`, and in its configuration.

A run's history can only grow, so each start of a job skips the steps that the run has already: on the server, or in
the offline folders of earlier starts. If the job has repeated such a step with other values, the run is tagged as
superseded and leaves its group, and a new one gets the whole record. A run that cannot be uploaded is written offline
instead.

The metrics need only `wandb.init`, `Run.log` and `Run.finish`. Any other call that fails costs only its own feature.
"""

import json
import logging
import math
import os
import shutil
import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import wandb

from kuiper._base.score import Score
from kuiper._base.secrets import masked
from kuiper.agent.files import read
from kuiper.agent.folders import owner
from kuiper.agent.processes import send
from kuiper.agent.protocol import STOPPED_ELSEWHERE
from kuiper.record.atomic import write_json
from kuiper.record.metrics import read_metrics
from kuiper.record.privacy import epsilon_note
from kuiper.record.trackers.points import PointReader, users_name
from kuiper.record.trackers.summary import Summary
from kuiper.record.trackers.user_log import UserLog
from kuiper.record.trackers.wandb_log import destination, repair_all
from kuiper.record.trackers.wandb_sent import SentValues, run_ids
from kuiper.results import degraded
from kuiper.results.caveats import LABELS, caveat_lines, caveats_in
from kuiper.results.early_end import early_end_in, early_end_text, is_paused
from kuiper.results.stored_variables import with_references
from kuiper.results.variables import for_trackers, shared_config, without_values
from kuiper.results.wandb_run import (
    OFFLINE_RUNS,
    STATE,
    STOP_REQUEST,
    WandbRun,
    group_of,
    name_of,
    readable_settings,
    with_variables,
)
from kuiper.results.wandb_sync import OFFLINE_COPY, is_partly_synced, note_partial_syncs, offline_logs, sync_marks
from kuiper.results.wandb_trial import trial_of

log = logging.getLogger(__name__)

_TIMEOUT = 30.0
"""Seconds for which wandb retries at the start and at the end of a run, unless its own variables say otherwise."""
_TAG = 64
"""Letters of the longest tag that wandb takes."""
_BY_TIME = "by_time"
"""Section with a copy of the primary metric that is drawn against the job's clock, since a metric has one x-axis."""
_TAGGED = ("algorithm", "aggregator", "attack", "model", "dataset")


class Wandb:
    """See `kuiper.record.trackers.Tracker`.

    Args:
        folder: of rank 0.
        first_id: of the job's first run, from which the ids of its successors derive.
        notes_url: record the URL of an online run for `status`.
        settings: more arguments of `wandb.Settings`.
    """

    def __init__(
        self,
        folder: Path,
        config: Mapping[str, Any],
        chosen: WandbRun,
        first_id: str,
        notes_url: bool = True,
        **settings: Any,
    ):
        self.url: str | None = None
        self._folder, self._config, self._chosen = folder, config, chosen
        self._first_id, self._notes_url, self._settings = first_id, notes_url, settings
        self._score = Score.of(config)
        self._failed_features: set[str] = set()
        self._open(run_ids(folder, first_id)[0])

    def _open(self, run_id: str) -> None:
        """Start or continue a run, which has all steps before `_first_step`."""
        self._has_time_axis, first_step = False, None
        if not self._chosen.uploads:
            with self._optional("continue a run after a resume"):
                first_step = repair_all(self._folder, run_id)
        self._run = run = _init(self._folder, self._config, self._chosen, run_id, **self._settings)
        with self._optional("keep its settings out of your `wandb.config`"):
            # wandb refuses to change a value, so `wandb.config.update({"seed": 1})` would fail in the user's code.
            for name in readable_settings(self._config).keys() - _own_keys(self._config).keys():
                run.config._items.pop(name, None)
        self._log_row, self._summary = run.log, Summary(self._score, PointReader.of(self._folder, self._config).has_nan)
        _share(run)
        self._sent, self._previous = SentValues(self._folder, run_id), (-1, False)
        if self._chosen.uploads:
            with self._optional("continue a run after a resume"):
                if not _is_garbled(run, offline_logs(self._folder, run_id)):
                    first_step = _first_missing_step(run)
            with self._optional("give the run's URL"):
                self.url = run.url or run.settings.run_url  # In old versions, any disabled run hides all URLs.
            if self._notes_url:
                write_json(self._folder / STATE, {"url": self.url})
            with self._optional("tag the run"):
                self._tag("degraded", bool(run.summary.get("degraded")))  # `wandb.init` has replaced the tags
        with self._optional("set the charts' axes"):
            run.define_metric("*", step_metric="step")
        self._first_step = first_step or 0
        if first_step is None and not self._sent.is_empty():
            self._supersede(last_step=-1)

    @contextmanager
    def _optional(self, feature: str) -> Iterator[None]:
        """Turn a failure of calls that the metrics do not depend on into one warning."""
        try:
            yield
        except Exception as error:  # of any kind that another release of wandb raises
            if feature not in self._failed_features:
                self._failed_features.add(feature)
                log.warning("wandb gets the metrics, but cannot %s: %s: %s", feature, type(error).__name__, error)

    def _define_time_axis(self, name: str) -> None:
        self._has_time_axis = True
        with self._optional("set the charts' axes"):
            self._run.define_metric(f"{_BY_TIME}/{self._score.name}", step_metric=name)

    def log(self, step: int, values: Mapping[str, float], time: float) -> None:
        evaluated = "test/clock" in values  # nothing more comes for this step
        score = values.get(self._summary.primary)
        results = values.get("train/loss"), values.get("test/loss"), score  # times differ in every attempt
        previous, was_evaluated = self._previous
        if step > previous and not was_evaluated and self._sent.has_evaluation(previous):  # The record has dropped it.
            self._supersede(previous)
        is_next, self._previous = (step, evaluated) > self._previous, (step, evaluated)
        self._summary.add(step, values)
        if step >= self._first_step:
            if evaluated and not self._has_time_axis:
                self._define_time_axis("test/train_clock" if "test/train_clock" in values else "test/clock")
            by_time = {} if score is None else {f"{_BY_TIME}/{self._score.name}": score}
            self._sent.add(step, evaluated, results)
            if (own := UserLog.active) and (media := own.media.pop(step, None)):
                with self._optional("take a value of your `wandb.log`"):
                    self._log_row({users_name(name): each for name, each in media.items()}, step=step, commit=False)
            self._log_row({"step": step, **values, **by_time, "_timestamp": time}, step=step, commit=evaluated)
            self._first_step = step + evaluated  # after a rollback, the submitter reads the record again
            if evaluated:
                self._send_summary(self._summary.primary)
                note_partial_syncs(self._folder)
                with self._optional("tag the run"):
                    self._mark_degraded()
                    self._mark_caveats()
        elif is_next and not self._sent.has(step, evaluated, results):
            self._supersede(step)

    def _send_summary(self, *names: str) -> None:
        with self._optional("set the run's summary"):
            self._run.summary.update({name: value for name, value in self._summary.values.items() if name in names})

    def _supersede(self, last_step: int) -> None:
        """End the run, which has steps that the job has discarded, and send the record up to a step to a new one."""
        run_id, successor = run_ids(self._folder, self._first_id)
        _share(None)
        self._run.finish()
        self._sent.close()
        with self._optional(f"mark the run {run_id} as superseded"):
            _retire(self._folder, self._config, self._chosen, run_id, successor, **self._settings)
        self._open(successor)
        for point in PointReader.of(self._folder, self._config).new():
            if point.step > last_step:
                break
            self.log(*point)

    def _mark_degraded(self) -> None:
        if not (path := self._folder / degraded.FILE).exists():
            return
        found = json.loads(path.read_bytes())["absences"]
        self._tag("degraded", bool(found))
        self._run.summary["degraded"] = degraded.degraded_text(found).removeprefix("degraded: ")

    def _mark_caveats(self) -> None:
        found = caveats_in(self._folder.parent)
        if found or set(LABELS) & set(self._run.tags or ()):
            for label in LABELS:
                self._tag(label, label in found)
            self._run.summary["caveats"] = without_values("; ".join(caveat_lines(found)), self._config)

    def _mark_early_end(self) -> None:
        """Keep the last score of a paused or early ended run from passing for that of a full run."""
        marks = self._events("resumed", "end")
        end = early_end_in(marks)
        if end or any(event["event"] == "resumed" for event in marks):  # An earlier attempt may have paused.
            self._tag("paused", is_paused(end))
            self._tag("ended early", end is not None and not is_paused(end))
            self._run.summary["early_end"] = early_end_text(end)

    def _events(self, *kinds: str) -> list[dict[str, Any]]:
        path = self._folder / "metrics.jsonl"
        return [event for event in read_metrics(path) if event["event"] in kinds] if path.exists() else []

    def _tag(self, name: str, present: bool) -> None:
        tags = tuple(self._run.tags or ())
        if present != (name in tags):
            self._run.tags = (*tags, name) if present else tuple(tag for tag in tags if tag != name)

    def finish(self, failed: bool, stopped: bool = False) -> None:
        """Upload what is left, and end this run alone. One that was stopped gets a tag, and has not failed."""
        for end in self._events("end"):
            if end["step"] + 1 < self._first_step:  # an earlier attempt got further
                self._supersede(end["step"])
        self._send_summary(*(name for name in self._summary.values if users_name(name) != name))  # not the user's own
        with self._optional("tag the run"):
            self._mark_degraded()
            self._mark_caveats()
            self._mark_early_end()
            self._tag(
                "diverged", any("diverged" in (each["event"], *each) for each in self._events("diverged", "evaluation"))
            )
            self._tag("stopped", stopped)
        self._sent.close()
        _share(None)
        self._run.finish(exit_code=int(failed and not stopped))
        note_partial_syncs(self._folder)

    def close(self, failed: bool) -> None:
        request = read(str(self._folder), "stop")  # `again` is a scheduler's preemption
        self.finish(failed, stopped=failed and request is not None and not request.get("again"))
        if wandb.run is None or UserLog.active:  # A script that runs the job in its own process keeps its run.
            wandb.teardown()  # its helper process ends with the run, not some time after it


def _share(run: wandb.Run | None) -> None:
    """Let the user's code reach a run, or none. This must come before a run ends, or wandb would disable its calls."""
    if UserLog.active:
        UserLog.active.use_run(run)


def start(folder: Path, config: Mapping[str, Any]) -> Wandb:
    chosen = WandbRun.of(config, os.environ)
    if not chosen.uploads:
        return _start_offline(folder, config, chosen)
    tracker = Wandb(folder, config, chosen, _first_id(config), **_on_stop(lambda: _stop_job(folder)))
    for offline in folder.glob(OFFLINE_RUNS):  # their steps are uploaded now, and `wandb sync` would repeat them
        shutil.rmtree(offline)
    return tracker


def start_forwarded(folder: Path, config: Mapping[str, Any]) -> Wandb:
    """Open a job's run on the submitter, beside other runs, and without the submitter's own hardware statistics."""
    chosen = WandbRun.of(config, os.environ)._replace(mode="online")
    (request := folder / STOP_REQUEST).unlink(missing_ok=True)
    on_stop = _on_stop(request.touch if _has_setting("stop_fn") else lambda: None)
    return Wandb(folder, config, chosen, _first_id(config), **_of_submitter(), **on_stop)


def start_completing(folder: Path, config: Mapping[str, Any]) -> Wandb:
    """Open on the submitter the run that a job has logged offline, and retire those that it has superseded.

    A job that was online before an outage completes its online run. Its offline copy is retired if it was synced.
    """
    if not (logs := offline_logs(folder)):
        raise FileNotFoundError(f"{folder} has no offline run")
    chosen = WandbRun.of(config, os.environ)._replace(mode="online", **destination(logs[0]))
    was_online, settings = "url" in _state(folder), _of_submitter()
    tracker = Wandb(folder, config, chosen, _first_id(config), notes_url=was_online, **settings)
    newest = run_ids(folder, _first_id(config))[0]
    for run_id in {log.stem.removeprefix("run-") for log in logs if not was_online or sync_marks(log)} - {newest}:
        _retire(folder, config, chosen, run_id, newest, **settings)
    return tracker


def start_copy(folder: Path, config: Mapping[str, Any], run_id: str) -> Wandb:
    """Open on the submitter a further run of a job, at the destination that `config` names."""
    options = config["job"]["wandb"]
    chosen = WandbRun("online", options["project"], options["entity"])
    return Wandb(folder, config, chosen, run_id, notes_url=False, **_of_submitter())


def start_trial() -> wandb.Run:
    """Open the run that `wandb agent` has named in the environment."""
    run = wandb.init(resume="allow", settings=_settings(WandbRun("online", "", None), **_of_submitter()))
    run.define_metric("*", step_metric="step")
    return run


def _of_submitter() -> dict[str, Any]:
    return dict.fromkeys(filter(_has_setting, ("x_disable_stats", "x_disable_meta", "disable_git")), True)


def _on_stop(action: Callable[[], None]) -> dict[str, Any]:
    """Return the settings with which the Stop button calls a function, instead of sending SIGINT."""
    if _has_setting("stop_fn"):
        return {"stop_fn": action}
    with suppress(ImportError):  # Older versions have one function for all runs of a process.
        from wandb.sdk.lib import interrupt

        interrupt.interrupt_main = action
    return {}


def _stop_job(folder: Path) -> None:
    """Ask the agent of rank 0 to stop, as `kuiper stop` does. The other processes follow."""
    if not (folder / "stop").exists() and (agent := owner(str(folder))):
        log.warning("the job stops, because its run was stopped in wandb")
        (folder.parent / STOPPED_ELSEWHERE).touch()  # so that no watcher restarts it
        write_json(folder / "stop", {})
        send(agent, signal.SIGTERM)


def _first_id(config: Mapping[str, Any]) -> str:
    return str(trial_of(config).get("id", config["job"]["run_id"]))


def fall_back(folder: Path, config: Mapping[str, Any], error: Exception) -> Wandb:
    """Replace an online run that has failed with an offline one."""
    chosen = WandbRun.of(config, os.environ)
    if not chosen.uploads:
        raise error
    reason = " ".join(str(error).split()) or type(error).__name__
    log.warning("wandb cannot upload and logs offline; `kuiper collect` shows how to upload later: %s", reason)
    _share(None)
    with suppress(Exception, SystemExit):  # its helper process may have died
        wandb.teardown(exit_code=1)
    write_json(folder / STATE, {**_state(folder), "offline": reason})
    return _start_offline(folder, config, chosen._replace(mode="offline"))


def _start_offline(folder: Path, config: Mapping[str, Any], chosen: WandbRun) -> Wandb:
    """Open the job's offline run.

    If the job has been online, that run is a complete copy under another id: which steps the server has is unknown.
    """
    return Wandb(folder, config, chosen, _first_id(config) + (OFFLINE_COPY if "url" in _state(folder) else ""))


def _state(folder: Path) -> dict[str, str]:
    return dict(json.loads((folder / STATE).read_bytes())) if (folder / STATE).exists() else {}


def _retire(
    folder: Path, config: Mapping[str, Any], chosen: WandbRun, run_id: str, successor: str, **more: Any
) -> None:
    """Move a finished run out of its group. Only `wandb.init` can set a group both online and offline."""
    with _init(folder, config, chosen, run_id, superseded=True, **more) as run:
        run.summary["superseded_by"] = successor
        if run.summary.get("degraded"):
            run.tags = (*(run.tags or ()), "degraded")


def _first_missing_step(run: wandb.Run) -> int:
    """Return the first step that the history of a resumed run may lack; `run.step` can be 0 after a resume.

    The summary's `step` is uploaded before its row of the history, and a job can be killed in between. `_step` is
    uploaded after the row, but wandb drops it from a run that is resumed and logs nothing. A row that is sent twice is
    stored once.
    """
    last = run.summary.get("_step")
    return int(run.summary.get("step", 0)) if last is None else int(last) + 1


def _is_garbled(run: wandb.Run, logs: list[Path]) -> bool:
    """Return True if `wandb sync` may have left a gap in the history of a resumed run, or repeated rows."""
    synced = [log for log in logs if sync_marks(log)]
    has_gap = synced != logs[: len(synced)] or any(map(is_partly_synced, synced[:-1]))
    rows = getattr(run, "starting_step", math.inf)  # It is at least the number of rows; wandb 0.32 does not tell it.
    return has_gap or (any(map(is_partly_synced, synced)) and rows > _first_missing_step(run))


def _has_setting(name: str) -> bool:
    return hasattr(wandb.Settings(), name)


def _init(
    folder: Path, config: Mapping[str, Any], chosen: WandbRun, run_id: str, superseded: bool = False, **more: Any
) -> wandb.Run:
    config = with_references(config, folder.parent)
    job, conf = config["job"], config["conf"]
    cell: Mapping[str, str] = job.get("cell") or {}
    values = [f"{axis}={value}" for axis, value in cell.items()]
    tags = [
        "script" if "command_line" in job else job["mode"],
        *(conf[group]["_name_"] for group in _TAGGED if group in conf),
        *values,
    ]
    options = with_variables(job.get("wandb", {}), os.environ)
    tags += options.get("tags", [])
    tags += ["fork"] if job.get("parent") else []
    tags += ["superseded"] if superseded else []
    suffix = " (superseded)" if superseded else ""
    if trial := trial_of(config):
        more["sweep_id"] = trial["sweep"]
    return wandb.init(
        project=chosen.project,
        entity=chosen.entity,
        group="superseded" if superseded else group_of(job, options),
        name=name_of(job, options) + suffix,
        id=run_id,
        resume="allow",
        dir=str(folder),
        config=masked(readable_settings(shared_config(config)) | _own_keys(config)),
        tags=list(dict.fromkeys(tag[:_TAG] for tag in tags)),
        notes=epsilon_note(config),
        settings=_settings(chosen, **more),
    )


def _own_keys(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys of `wandb.config` that the user's code sees: axes, the resolved job and a sweep's parameters."""
    axes = {axis: _number(value) for axis, value in (config["job"].get("cell") or {}).items()}
    return {**axes, **for_trackers(config), **trial_of(config).get("parameters", {})}


def _settings(chosen: WandbRun, **more: Any) -> wandb.Settings:
    settings: dict[str, Any] = {"mode": chosen.mode, "silent": True, "console": "off", "reinit": "create_new", **more}
    if "WANDB_INIT_TIMEOUT" not in os.environ:
        settings["init_timeout"] = _TIMEOUT
    if chosen.uploads and _has_setting("finish_timeout_raises"):  # from wandb 0.27
        settings["finish_timeout"] = float(os.environ.get("WANDB_FINISH_TIMEOUT", _TIMEOUT))
        settings["finish_timeout_raises"] = True
    elif chosen.uploads and _has_setting("x_graphql_retry_max"):
        # Older versions go on retrying after init_timeout, which would block the fallback.
        settings["x_graphql_retry_max"] = 3
    return wandb.Settings(**settings)


def _number(value: str) -> float | str:
    """Return a value of an axis as a number if it is one, so that wandb sorts and draws it as such."""
    try:
        number = float(value)
    except ValueError:
        return value
    return number if math.isfinite(number) else value  # `nan` and `inf` are attacks
