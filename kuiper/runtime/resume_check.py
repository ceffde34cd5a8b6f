"""Verify that the user's code keeps no state outside the checkpoints, so that a study may continue from them.

A resumed process builds the user's objects anew. That is correct if training has left them as they were built, and has
left nothing on disk. Each process keeps its verdict in a file, which it updates before a checkpoint can depend on it.
Any doubt keeps a study from continuing by itself. Only an observed change gives a run that continues a caveat.
"""

import json
import math
import mmap
import os
import re
import stat
import sys
import time
import traceback
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper._base import file_use
from kuiper._base.user_code import is_own
from kuiper.agent.protocol import RESUME_CHECK
from kuiper.algorithms.parts import JobParts
from kuiper.boundary.kinds import LIBRARIES
from kuiper.boundary.seeding import global_states
from kuiper.boundary.watch import IncidentalName, Watch
from kuiper.config.targets import mentioned
from kuiper.learner.pool.isolation import EFFECTS
from kuiper.learner.task_context import TaskContext
from kuiper.results.caveats import ATTRIBUTES_LOST, STATE_LOST, UnsavedChange, lost_at, recorded
from kuiper.runtime.build.settings import Settings
from kuiper.runtime.state_files import StateFiles, files_match

_CHECKED_KEYS = frozenset({
    "model", "dataset", "client_dataset", "partition", "loss", "train_step", "local_update", "server_update",
    "peer_update", "evaluate", "metrics", "schedule", "aggregator", "attack", "server_select", "server_message",
    "personal_model",
})  # fmt: skip
"""The user's code under any other key may get its objects only during training, where the check cannot reach them."""
_NATIVE_STORES = "h5py", "lmdb", "netCDF4", "tables"
_INCONCLUSIVE = re.compile(r"the job's |attack$|attack\.|a setting of PyTorch|wandb\.config$")
"""Watched names whose change proves no loss. The job's parts may save themselves, and libraries change settings."""
_FREE_SECONDS, _TIME_SHARE = 2.0, 0.02
"""The check gives up once it has taken this much CPU time, plus this share of the process's age."""


class ResumeCheck:
    """The check of one process. It does nothing unless the job has checkpoints and runs the user's code."""

    def __init__(self, config: Mapping[str, Any], folder: Path) -> None:
        about = config["job"]
        self._is_on = bool(about["allow"] and (about.get("default_checkpoints") or registry.keeps_checkpoints(config)))
        self._watches_files = bool(about.get("series") and about.get("default_checkpoints"))
        self._inherited: UnsavedChange | None = (about.get("parent") or {}).get("unsaved_change")
        self._change: UnsavedChange | None = None
        self._written, self._schedule_draws = "", False
        self._conf, self._allow, self._path = config["conf"], about["allow"], folder / RESUME_CHECK
        self._packages = {name.partition(".")[0] for name in self._allow} - LIBRARIES
        self._began, self._spent = time.time(), 0.0
        self._host = next(each["host"] for each in config["processes"] if each["name"] == folder.name)
        self._watch: Watch | None = None
        self._files: StateFiles | None = None
        self._doubt = mmap.mmap(-1, 400)  # The forked workers of a pool share it.

    def with_checked_schedule(self, job: JobParts) -> JobParts:
        """Return the job with a schedule that reports random draws. Unlike other functions, it is not seeded."""
        schedule = job.schedule

        def checked(step: int, steps: int) -> float:
            before, factor = global_states(), schedule(step, steps)
            if global_states() != before:
                self._schedule_draws = True
            return factor

        return replace(job, schedule=checked) if self._is_on and _has_own_target(self._conf["schedule"]) else job

    @contextmanager
    def watching(self, settings: Settings, job: JobParts, earlier_modules: Collection[str]) -> Iterator[None]:
        """Watch the user's objects and files while a block trains. See `TaskContext` for `earlier_modules`."""
        with ExitStack() as stack:
            if self._is_on:
                self._job, self._modules = job, set(sys.modules)
                self._generators, self._seeds = global_states(), job.learner.model.seeds
                self._watch = self._snapshot(settings, earlier_modules)
                stack.callback(setattr, self, "_watch", None)
                stack.enter_context(file_use.observing_files(self._note_file))
            if self._is_on and self._watches_files:
                sys.addaudithook(self._audit)
            yield

    def _snapshot(self, settings: Settings, earlier_modules: Collection[str]) -> Watch:
        job = self._job
        if not self._watches_files:
            self._note("kuiper has not checked the files that your code uses")
        for key, value in self._conf.items():
            if key not in _CHECKED_KEYS and _has_own_target(value):
                self._note(f"kuiper cannot check your {key}")
        if settings.values.loader_workers and not job.learner.data.in_memory:
            self._note("kuiper cannot check the dataset in its loader_workers")
        managed: list[Any] = [self, job.recorder, job.checkpoints, job.saved]
        if self._conf["optimizer"]["_target_"].startswith("torch.optim."):
            managed.append(job.optimizer)
        roots = {"attack": job.learner.batches.adversary.attack, **vars(job)}
        if job.own_server and (update := job.own_server.code.update_function):
            stored, roots["server_update"] = update.function.split_by_storage()
            managed += stored
        if code := job.own_server and job.own_server.code:
            roots |= {
                each.key: each.function.function for each in (code.select_function, code.message_function) if each
            }
            if code.message_function:  # Its module is loaded before each call, and restored afterwards.
                managed += [code.module, code.message_function]
        context = TaskContext(job.learner, job.optimizer, self._allow, earlier_modules, settings, job.peer_code)
        watch = context.watch_objects(roots, managed)
        self._note(watch.obstacle)
        return watch

    def start(self, job: JobParts, rejoins: bool) -> None:
        """Begin to train, with a caveat if a change from an earlier attempt or a fork's parent is now lost."""
        step = math.inf if rejoins else job.checkpoints.step
        earlier: dict[str, Any] = {"doubt": "an earlier attempt was not checked"}
        with suppress(OSError, ValueError):
            earlier = json.loads(self._path.read_bytes())
        self._change = self._inherited or lost_at(step, [earlier])
        self._set_caveat(job)
        if self._is_on:
            match = files_match(earlier.get("files"), step, self._host, self._began)
            self._files = StateFiles(job.checkpoints, self._host, earlier.get("files"), match, self._save)
            self._write(earlier["doubt"] if step else "")

    def _set_caveat(self, job: JobParts) -> None:
        text = ""
        if self._change and ATTRIBUTES_LOST not in recorded(self._path.parent):
            text = f"{self._change['what']}, and the run continued from a checkpoint without that; keep it in `state`"
        job.recorder.set_caveats({STATE_LOST: text})

    def _note_file(self, use: file_use.FileUse) -> None:
        if self._files:
            self._files.note(use)

    def on_phase(self, name: str, is_over: bool) -> None:
        """Check before each checkpoint. A worker that writes none checks in every step, before and after its reply."""
        if self._files:
            self._files.on_phase(name, is_over)
        if self._watch is None or self._change:
            return
        if self._job.checkpoints.roles:
            is_due = name == "checkpoint" and not is_over
        else:
            is_due = name in ("compute", "communicate", "evaluate") and is_over
        if is_due:
            began = time.thread_time()
            try:
                if what := next(self._changes(self._watch), ""):
                    self._change = {"what": what, "step": self._job.checkpoints.reached}
                doubt = what or self._written or next(filter(None, self._doubts()), "")
            except Exception as error:  # The user's classes decide which. The check must not end the job.
                doubt = f"your objects cannot be inspected ({type(error).__name__})"
            self._spent += time.thread_time() - began
            if self._spent > _FREE_SECONDS + _TIME_SHARE * (time.time() - self._began):
                self._watch, doubt = None, doubt or "checking your objects would slow the job down"
            if self._change or doubt != self._written:
                self._write(doubt)

    def _changes(self, watch: Watch) -> Iterator[str]:
        """Describe the changes that checkpoints are known to lack, and note all others as doubts."""
        calls = self._job.learner.model.node_calls
        for name in filter(None, [calls.unsaved, *watch.changes()]):
            self._note(text := f"{name} changes during training")
            if not (isinstance(name, IncidentalName) or name in calls.temporary or _INCONCLUSIVE.match(name)):
                yield text
        if self._schedule_draws:
            yield "the schedule draws random numbers"

    def _doubts(self) -> Iterator[str]:
        model = self._job.learner.model
        yield self._doubt[:].rstrip(b"\0").decode(errors="ignore")
        if model.seeds == self._seeds or not model.seeds_all:
            first = int(model.seeds != self._seeds)  # The first generator is torch's.
            if global_states()[first:] != self._generators[first:]:
                yield "your code draws random numbers that depend on earlier steps"
        if len(sys.modules) != len(self._modules):
            for name in set(sys.modules) - self._modules:
                self._modules.add(name)
                if self._is_users(getattr(sys.modules[name], "__dict__", {})):
                    yield f"{name} is imported during training"
        yield from (f"kuiper cannot see what {name} writes" for name in _NATIVE_STORES if name in sys.modules)

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Note any write, since only a later step or the resumed process may read that file."""
        if self._watch is None or self._written:
            return
        if event in EFFECTS:
            self._note_call(EFFECTS[event])
        elif event == "open" and arguments[0] != os.devnull:
            if arguments[2] & os.O_ACCMODE != os.O_RDONLY:
                self._note_call("writes a file")
            with suppress(OSError, ValueError):
                found = os.stat(arguments[0])
                if stat.S_ISREG(found.st_mode) and found.st_mtime > self._began:
                    self._note_call("reads a file that was written during the run")

    def _note_call(self, effect: str) -> None:
        """Note an effect if the user's code causes it, and not kuiper or the import of a library."""
        for frame, line in traceback.walk_stack(sys._getframe()):
            module = str(frame.f_globals.get("__name__"))
            if module not in (__name__, file_use.__name__) and module.startswith(("kuiper.", "importlib._bootstrap")):
                return
            if self._is_users(frame.f_globals):
                return self._note(f"{Path(frame.f_code.co_filename).name}:{line} {effect}")

    def _is_users(self, variables: Mapping[str, Any]) -> bool:
        package, file = str(variables.get("__name__")).partition(".")[0], variables.get("__file__")
        return package in self._packages or (isinstance(file, str) and is_own(Path(file)))

    def _note(self, doubt: str) -> None:
        if not self._doubt[0]:
            text = doubt.encode(errors="replace")[: len(self._doubt)]
            self._doubt[: len(text)] = text

    def _write(self, doubt: str) -> None:
        self._written = doubt
        self._save()

    def _save(self) -> None:
        assert self._files
        if self._files.lost and not self._change:
            self._change = {"what": self._files.lost, "step": self._job.checkpoints.step}
            self._set_caveat(self._job)
        record = {"doubt": self._written, "change": self._change, "files": self._files.record}
        with suppress(OSError):  # In place, so that a full disk leaves an empty file and not the earlier verdict.
            self._path.write_text(json.dumps(record))


def _has_own_target(conf: Any) -> bool:
    """Return True if a part of a configuration names code other than that of kuiper or a known library."""
    return any(str(target).partition(".")[0] not in LIBRARIES for target in mentioned(conf))
