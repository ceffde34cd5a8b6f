"""A model whose batches, evaluations and checkpoints sleep for known times, for `train_clock.py`."""

import os
import signal
import time
from pathlib import Path
from typing import Any

import torch

from kuiper.record import checkpoint, checkpoints


class Net(torch.nn.Linear):
    """A linear model for `digits`. With `kill_at`, the first attempt of `ps` dies before that step's checkpoint."""

    def __init__(self, batch: float, evaluation: float, write: float, kill_at: int = 0) -> None:
        super().__init__(64, 10)
        self.seconds = {True: batch, False: evaluation}
        dies = os.environ.get("KUIPER_PROCESS") == "ps" and os.environ.get("KUIPER_ATTEMPT", "0") == "0"

        def save(path: Path, *parts: Any) -> None:
            if dies and path.stem == str(kill_at):
                os.kill(os.getpid(), signal.SIGKILL)
            time.sleep(write)
            checkpoint.save(path, *parts)

        checkpoints.save = save

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        time.sleep(self.seconds[self.training])
        return super().forward(x.flatten(1))
