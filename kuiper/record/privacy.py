"""The scope of the recorded privacy guarantee, and the count of noised models that a run has released."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kuiper.errors import RecordError
from kuiper.record.atomic import write_json

_COVERS = {
    "central_dp": "the server's models only, not the recorded training losses, client ids, traffic or times",
    "local_dp": "model updates only; clients send their losses, sample counts and utilities without noise",
}


def epsilon_covers(group: str, randomness: str | None) -> str:
    """Return the scope of the epsilon of `central_dp` or `local_dp`."""
    seeded = "; the noise follows from the seed, so there is no privacy against anyone who knows it"
    return _COVERS[group] + seeded * (randomness == "seed")


def epsilon_note(config: Mapping[str, Any]) -> str | None:
    """Return the sentence that a tracker shows beside epsilon, or None for a job that records none."""
    local, central = (config.get("conf", {}).get(group) or {} for group in ("local_dp", "central_dp"))
    if central.get("noise") or central.get("epsilon"):
        return f"train/epsilon covers {epsilon_covers('central_dp', central['randomness'])}."
    if local.get("_name_", "none") != "none":
        return f"train/epsilon covers {epsilon_covers('local_dp', local.get('randomness'))}."
    return None


class PrivacyLedger:
    """`privacy.json` in the server's folder. Unlike the metrics and the checkpoints, a resume never sets it back."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "privacy.json"

    def read(self, step: int) -> tuple[int, float] | None:
        """Return the rounds released so far and their noise multiplier; None for a run that has released none.

        Args:
            step: the round that the run continues from.

        Raises:
            RecordError: the file is damaged, or does not account for that many rounds.
        """
        if not step and not self._path.exists():
            return None
        try:
            content = json.loads(self._path.read_bytes())
            rounds, noise = int(content["rounds"]), float(content["noise_multiplier"])
            if rounds < step or not noise > 0:
                raise ValueError(f"it has {rounds} rounds with noise {noise}, and the checkpoint is of round {step}")
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise RecordError(
                f"the epsilon spent so far is unknown, because {self._path} cannot be used: {error}",
                "restore the file, or submit a new job, whose epsilon adds to that of this one",
            ) from error
        return rounds, noise

    def write(self, rounds: int, noise: float, epsilon: float, delta: float) -> None:
        """Replace the file, and return once it is on disk."""
        write_json(self._path, {"rounds": rounds, "noise_multiplier": noise, "epsilon": epsilon, "delta": delta})
