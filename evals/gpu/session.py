"""What all parts of the study share: the device, its clock, the time that is left, and what failed."""

import gc
import re
import signal
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType

import torch

from kuiper.record.atomic import write_bytes

LONGEST_MESSAGE = 600


@dataclass
class Session:
    """One run of the study.

    Attributes:
        device: "cpu" or "cuda".
        small: sizes that a CPU computes in seconds.
        deadline: of `time.monotonic`; a part that would not end before it is skipped.
        out: results.md, written after each part; None to write nothing.
        lines: of results.md.
        failures, skipped: for the end of it.
        private: texts that results.md must not contain, each with its replacement.
    """

    device: str
    small: bool
    deadline: float
    out: Path | None = None
    lines: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    private: dict[str, str] = field(default_factory=dict)

    def left(self) -> float:
        """Seconds."""
        return self.deadline - time.monotonic()

    @contextmanager
    def part(self, name: str) -> Iterator[None]:
        """Collect what fails in here, with the line of this study or of kuiper where it did."""
        try:
            yield
        except Exception as error:
            frame = traceback.extract_tb(error.__traceback__)[-1]
            said = (str(error).strip().splitlines() or [""])[0]
            self.fail(name, f"{type(error).__name__}: {said} ({Path(frame.filename).name}:{frame.lineno})")
        finally:
            self.save()
            self.release()

    def interrupt(self) -> None:
        """End the part that runs at the deadline with a TimeoutError; on a GPU, once its kernels have ended."""

        def raise_timeout(number: int, frame: FrameType | None) -> None:
            raise TimeoutError("it ran into the deadline of the study")

        signal.signal(signal.SIGALRM, raise_timeout)
        signal.setitimer(signal.ITIMER_REAL, max(self.left(), 0.001))

    def release(self) -> None:
        """Give back the GPU memory of a part that has ended."""
        if torch.cuda.is_initialized():
            gc.unfreeze()  # a job has frozen its model and its data
            gc.collect()
            torch.cuda.empty_cache()

    def save(self) -> None:
        """Write results.md with what there is so far."""
        if self.out is None:
            return
        lines = list(self.lines)
        for title, found in (("Failed", self.failures), ("Skipped", self.skipped)):
            lines += ["", f"## {title}", "", *(f"- {line}" for line in found or ["nothing"])]
        write_bytes(self.out, ("\n".join(lines) + "\n").encode())

    def fail(self, name: str, why: str) -> None:
        """Record a failure. Only the terminal gets the reason in full."""
        self.failures.append(f"{name}: {self.public(why)}")
        print(f"FAILED {name}: {why}", flush=True)

    def skip(self, name: str, why: str) -> None:
        """Record a part that cannot run."""
        self.skipped.append(f"{name}: {why}")

    def public(self, message: str) -> str:
        """Return a message as one short line, without private texts, IP addresses and passwords in URLs."""
        if self.private:
            texts = "|".join(map(re.escape, sorted(self.private, key=len, reverse=True)))
            message = re.sub(rf"(?<![^\W_])(?:{texts})(?![^\W_])", lambda found: self.private[found[0]], message)
        message = re.sub(r"(?<=://)[^/\s]+@", "", message)
        message = re.sub(r"\b\d{1,3}(\.\d{1,3}){3}\b|\b([0-9a-f]{0,4}:){3,7}[0-9a-f]{1,4}\b", "ADDRESS", message)
        return " ".join(message.split())[:LONGEST_MESSAGE]

    def fits(self, name: str, seconds: float) -> bool:
        """Whether there is time for a part that may take so long; it is noted where there is not."""
        if self.left() >= seconds or self.small:
            return True
        self.skip(name, f"{seconds:.0f} s at most, and {max(self.left(), 0):.0f} s were left")
        return False

    def show(self, *lines: str) -> None:
        self.lines += lines
        print("\n".join(lines), flush=True)
