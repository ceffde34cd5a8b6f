"""The checkpoints of one process, to which each of its roles gives a part.

Every process keeps its last `KEPT`. That is enough without any agreement among processes, because with
a full quorum no process finishes a checkpoint before all others have finished the one before it: a
server gathers step t + 1 only from workers that have kept step t, and peers meet at each checkpoint.
So all have the newest or the one before it, and still have the one before that, should it be damaged.
"""

import shutil
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any

import torch

from kuiper.agent.fetch import is_intact_state, state_files
from kuiper.errors import KuiperError, NewerFormat, RecordError
from kuiper.record.atomic import as_record_error
from kuiper.record.checkpoint import StoredTensor, TensorRows, save, verified
from kuiper.record.checkpoint_history import History
from kuiper.record.state_store import StateStore, Version

KEPT = 3
SUFFIX = ".checkpoint"

StoredPart = tuple[Mapping[str, Any], Mapping[str, StoredTensor]]
_Tensors = Mapping[str, torch.Tensor | TensorRows]


class Timer:
    """Chooses the steps of checkpoints while the job runs, see `kuiper.runtime.checkpoint_timer`; here none.

    Attributes:
        is_optional: True if the spec has not asked for these checkpoints, so that they must not affect the job.
        is_binding: True if peers wait for its choices, so that none can miss a step.
        last_complete: while some process skips checkpoints, the last step that all have saved. It is not deleted.
    """

    is_optional = is_binding = False
    last_complete: int | None = None

    def newest(self, step: int) -> int:
        """Note that a role has finished a step, and return the last chosen step up to it; 0 for none."""
        return 0

    async def wait_for_plan(self, step: int) -> None:
        """Wait until it is known whether a step has a checkpoint."""

    def is_accepted(self, step: int, node: int) -> bool:
        """On rank 0, return True if a peer is known to have learnt of a chosen step before it passed it."""
        return True

    def writing(self, step: int) -> AbstractContextManager[None]:
        """Return the context in which the checkpoint of a step is written."""
        return nullcontext()

    def wants_last(self) -> bool:
        """At the run's last step, return True if it gets an optional checkpoint. The first answer is final."""
        return False

    def admits(self, step: int, size: int, copied: int, spilled: int = 0) -> bool:
        """Return True if the job can afford an optional checkpoint.

        Args:
            size, copied: the bytes that it writes, and those that it holds in memory until then.
            spilled: the bytes of states that are only on disk. It keeps their files after the nodes have new ones.
        """
        return True

    def skip(self, reason: str) -> None:
        """Note why an optional checkpoint was not written."""


class CheckpointManager:
    """Writes <folder>/<step>.checkpoint once each of this process's roles has given its part.

    Args:
        folder: of the checkpoints; made when the first is written.
        interval: steps between them; None: only those that `due` is told to write `now`.
        say: writes a text to the log.
        unit: the name of an iteration, step or round.
        timer: adds checkpoints by time.

    Attributes:
        step: the step that this process goes on from; 0 at the start of a run.
        reached: the step of the latest checkpoint or request that this process has begun to work on.
        is_on: True if the spec asks for checkpoints, by steps or by time.
        roles: those of this process that have state; without any, nothing is written.
        states: holds the states of this process's nodes, and shares its files with the checkpoints.
    """

    def __init__(
        self,
        folder: Path | None = None,
        interval: int | None = None,
        say: Callable[[str], None] = lambda text: None,
        unit: str = "step",
        timer: Timer | None = None,
    ) -> None:
        self.timer, self.is_on = timer or Timer(), bool(interval or (timer and not timer.is_optional))
        self.step = self.reached = 0
        self.roles: frozenset[str] = frozenset()
        self._folder = folder
        self.history = History(folder or Path())
        self.states = StateStore(folder)
        self._listed: dict[int, list[str]] = {}
        self._forget_checks()
        self._interval = interval
        self._say = say
        self._unit = unit
        self._damaged: set[int] = set()
        self._given: dict[str, int] = {}
        self._parts: dict[str, tuple[Mapping[str, Any], _Tensors]] = {}
        self._saved: dict[str, StoredPart] = {}
        self.inherited: Any = None
        """The `Inheritance` that the roles begin from, in a fork without a checkpoint of its own or in a replay."""
        self._rejoined = False

    def rejoin(self) -> None:
        """Write no checkpoint of the steps before this worker has returned: its fresh state is not theirs."""
        self._rejoined = True

    def due(self, role: str, step: int, now: bool = False) -> int | None:
        """Return the step of the checkpoint that the state after `step` belongs to; None when none is due.

        A worker that was not asked at the checkpoint's own step gives it later: its state has not changed.

        Args:
            now: True if this step gets a checkpoint whatever the interval is.
        """
        if not (self.is_on or now or self.timer.is_optional) or role not in self.roles:
            return None
        if self._rejoined:
            self._given.setdefault(role, step)
        planned = max(self.timer.newest(step), step - step % self._interval if self._interval else 0)
        newest = step if now else planned
        return newest if newest > self._given.get(role, self.step) else None

    def keeps_last(self) -> bool:
        """At the run's last step, return True if it gets a checkpoint, so that the run can be trained longer."""
        return self.is_on or self.timer.wants_last()

    def is_binding(self, step: int) -> bool:
        """Return True if no process can miss the checkpoint that is due at a step."""
        return self.timer.is_binding or bool(self._interval and step % self._interval == 0)

    def give(self, role: str, step: int, values: Mapping[str, Any], tensors: _Tensors) -> None:
        """Take a role's part of the checkpoint of `step`; with the last part it is written.

        Args:
            tensors: copied if they have to wait for the part of another role.

        Raises:
            RecordError: it cannot be written.
        """
        self._given[role] = step
        self._parts[role] = (values, tensors)
        if {role for role, given in self._given.items() if given == step} < self.roles:
            missed = max(self._given.values()) > step  # another role has moved on, so this one is never written
            self._parts[role] = (values, {} if missed else _snapshot(tensors))
            self.states.pin(self._versions())
            return
        folder = self._path(step).parent
        with as_record_error("make", folder):
            folder.mkdir(exist_ok=True)
        with self.timer.writing(step):
            try:
                self._write(step)
            finally:
                self._drop_parts()
                self._prune()

    def _write(self, step: int) -> None:
        self._listed.pop(step, None)
        self._forget_checks()
        with self.states.saving(self._versions()):
            save(
                self._path(step),
                {role: self._with_mark(values) for role, (values, _) in self._parts.items()},
                {f"{role}.{name}": each for role, (_, state) in self._parts.items() for name, each in state.items()},
            )
        for old in sorted(self._steps(), key=lambda each: each != self.timer.last_complete)[KEPT:]:
            self._path(old).unlink()

    def _versions(self) -> list[Version]:
        return [version for _, tensors in self._parts.values() for version in _versions_in(tensors)]

    def _drop_parts(self) -> None:
        self._parts = {}
        self.states.pin(())

    def _prune(self) -> None:
        """Delete the state files that no checkpoint lists. If a checkpoint cannot be read now, all of them stay."""
        with suppress(OSError):
            steps = self._steps()
            for step in steps - self._listed.keys():
                with self._path(step).open("rb") as file:
                    self._listed[step] = state_files(file)
            self._listed = {step: self._listed[step] for step in steps}
            self.states.prune({name for names in self._listed.values() for name in names})

    def offer(self, role: str, step: int, part: Callable[[], tuple[Mapping[str, Any], _Tensors]]) -> None:
        """Like `give`, for an optional checkpoint: drop it if it is too large, or if anything about it fails."""
        try:
            values, tensors = part()
            copied = 0 if self.roles <= {role, *self._parts} else _size(tensors)
            parts = [tensors, *(earlier for other, (_, earlier) in self._parts.items() if other != role)]
            versions = [version for each in parts for version in _versions_in(each)]
            unwritten = sum(each.size for each in versions if each.file is None)
            spilled = sum(each.size for each in versions if each.pieces is None)
            if self.timer.admits(step, unwritten + sum(map(_size, parts)), copied, spilled):
                return self.give(role, step, values, tensors)
        except Exception as error:  # This includes state of the user's code that cannot be stored.
            self.timer.skip(error.message if isinstance(error, KuiperError) else repr(error))
        self._given = dict.fromkeys(self.roles, step)
        self._drop_parts()

    def oldest(self) -> int | None:
        """Return the step of the oldest checkpoint, or None."""
        return min(self._steps(), default=None)

    def remove_all(self, but: int | None = None) -> None:
        """Delete the folder of checkpoints. If the step `but` has one, delete only what that does not need."""
        if but in self._steps():
            with suppress(OSError):
                for step in set(self._steps()) - {but}:
                    self._path(step).unlink()
            self._prune()
        elif self._folder:
            shutil.rmtree(self._folder, ignore_errors=True)

    def _with_mark(self, values: Mapping[str, Any]) -> Mapping[str, Any]:
        """Move the evaluations among a role's values to the history, and put its mark in their place."""
        if "record" not in values:
            return values
        record = dict(values["record"])
        return {**values, "record": record, "history": self.history.extend(record.pop("perf"))}

    def undamaged(self) -> list[int]:
        """Return the steps of the undamaged checkpoints, the newest first; the log names the others."""
        self._forget_checks()
        return [step for step in self._steps() if self.load(step) is not None]

    def newest_undamaged(self) -> int | None:
        """Return the first of `undamaged`, without reading older checkpoints."""
        return next((step for step in self._steps() if self.load(step) is not None), None)

    def _forget_checks(self) -> None:
        """Begin anew to verify each file once."""
        self._verified = cache(partial(verified, is_intact=cache(is_intact_state)))

    def has_at_most_first(self) -> bool:
        """Return True if there is one checkpoint or none, and none was found damaged."""
        return len(self._steps()) < 2 and not self._damaged

    def load(self, step: int) -> StoredPart | None:
        """Values by role and tensors of one checkpoint; None for a damaged one, which the log names once."""
        try:
            values, tensors = self._verified(self._path(step))
            if mark := values.get("serve", {}).get("history"):  # in format 1, a checkpoint holds the evaluations itself
                self.history.verified(mark)
            return values, tensors
        except NewerFormat:
            raise  # it is not damaged: going back to an older one would delete it
        except RecordError as error:
            if step not in self._damaged:
                self._say(f"checkpoint of {self._unit} {step}: {error.message}")
            self._damaged.add(step)
            return None

    def resume(self, step: int) -> Mapping[str, Any]:
        """Go on from `step`, with the newest checkpoint up to it; returns its values by role.

        Without one the roles start with fresh state.
        """
        self.step = step
        for later in self._steps():
            if later > step:
                self._path(later).unlink()  # of a course that is not taken again
        for unfinished in self._folder.glob(".*.tmp") if self._folder else ():
            unfinished.unlink()  # a kill cut it short
        newest = self.newest_undamaged()
        part = None if newest is None else self.load(newest)
        self._forget_checks()
        self._prune()
        if newest is None or part is None:
            return {}
        if newest < step:
            self._say(f"for {self._unit} {step}, the newest state that this process has is of {self._unit} {newest}")
        values, tensors = part
        if mark := values.get("serve", {}).get("history"):
            values["serve"]["record"]["perf"] = self.history.resume(mark)
        for role in values:
            named = {
                name.removeprefix(f"{role}."): tensor for name, tensor in tensors.items() if name.startswith(f"{role}.")
            }
            self._saved[role] = values[role], named
        return values

    def stored(self, role: str) -> StoredPart | None:
        """Hand over, once, the part that a role starts from, with its tensors still on disk; None for a new role."""
        return self._saved.pop(role, None)

    def _path(self, step: int) -> Path:
        if self._folder is None:
            raise ValueError("a checkpoint needs a folder")
        return self._folder / f"{step}{SUFFIX}"

    def _steps(self) -> list[int]:
        """Return the steps of all files, the newest first."""
        if self._folder is None:
            return []
        stems = (path.stem for path in self._folder.glob(f"*{SUFFIX}"))
        return sorted((int(stem) for stem in stems if stem.isdecimal()), reverse=True)


def _size(tensors: _Tensors) -> int:
    return sum(each.nbytes for each in tensors.values() if not isinstance(each, TensorRows))


def _snapshot(tensors: _Tensors) -> _Tensors:
    return {name: each if isinstance(each, TensorRows) else each.clone() for name, each in tensors.items()}


def _versions_in(tensors: _Tensors) -> list[Version]:
    return [version for each in tensors.values() if isinstance(each, TensorRows) for version in each.versions]
