"""The findings of the trial calls of a training step. Imports no torch."""

from dataclasses import dataclass

from kuiper.boundary.functions import LOCAL_UPDATE


@dataclass(frozen=True)
class Work:
    """The training in one call of a `local_update`, which the virtual clock charges.

    Attributes:
        passes: over the call's batches.
        samples: the `trained_samples` that it returned, or those counted in its own loader. They replace `passes`.
        is_estimate: True if it seems to have trained on batches that were not counted.
        epochs: over `local_data`, if it has trained only in whole ones; otherwise 0.
    """

    passes: float = 1.0
    samples: float | None = None
    is_estimate: bool = False
    epochs: int = 0

    def in_passes(self, samples_per_pass: int) -> float:
        """Return the work as a multiple of one pass."""
        return self.passes if self.samples is None else self.samples / samples_per_pass


@dataclass
class Operations:
    """The floating-point operations of a call, and the number of batches that the virtual clock charges for it."""

    forward: float = 0.0
    backward: float = 0.0
    batches: float = 1.0

    @property
    def total(self) -> float:
        return self.forward + self.backward


@dataclass(frozen=True)
class StepFacts:
    """The behaviour of a training step. The defaults describe the task's own step.

    Attributes:
        key: TRAIN_STEP or LOCAL_UPDATE if the step is the user's.
        takes: the optional arguments that the function names.
        numbers: the names under which the numbers that it returned are recorded.
        returns_loss: False if it returned no loss.
        reads_statistics: a BatchNorm layer without running statistics that it called in eval mode, or "".
        trial_batches: the number of batches that a `local_update` gets in a trial call.
        short_lengths: of a `local_data` that holds a few of its largest batches; empty if none is much shorter.
        can_fine_tune: False if it does not train on as few batches as fine-tuning has.
        keeps: an attribute that a node needs in its next call, such as "self.calls", or "".
        keeps_for_statistics: True if that attribute affects only buffers, such as BatchNorm statistics.
        unresumable: why a resumed job would fail, with the remedy; "" if it would not.
        work: of the last trial call; None if the job does not measure work.
        compute_factor: by which the virtual clock multiplies that work; None if it could not be counted.
    """

    key: str = ""
    takes: frozenset[str] = frozenset()
    numbers: tuple[str, ...] = ()
    returns_loss: bool = True
    reads_statistics: str = ""
    trial_batches: int = 1
    can_fine_tune: bool = True
    keeps: str = ""
    work: Work | None = None
    keeps_for_statistics: bool = False
    unresumable: str = ""
    short_lengths: tuple[int, ...] = ()
    compute_factor: float | None = 1.0

    @property
    def gives_update(self) -> bool:
        """True if the step changes the weights itself, and False if it gives a gradient."""
        return self.key == LOCAL_UPDATE

    @property
    def may_branch(self) -> bool:
        """True if a later call can know that it is not the trial call, and so may train other parameters."""
        return not self.takes.isdisjoint({"node", "step", "state", "received", "byzantine"})
