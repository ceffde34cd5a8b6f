"""Tell whether tuning an attack's parameters serves the attacker or the defence."""

from collections.abc import Collection

from kuiper._base.score.names import TUNING_COSTS
from kuiper.results.notes import Note


def is_attack_key(key: str | None) -> bool:
    """Return True for an attack or one of its parameters."""
    return (key or "").partition(".")[0] in ("attack", "server_attack")


def is_for_attacker(keys: Collection[str], minimize: bool | None, lower_is_better: bool | None) -> bool:
    """Return True if only attack keys are tuned, for the worst score.

    Args:
        minimize: the direction that `by` states, or None.
        lower_is_better: the metric's own direction, or None if it is unknown.
    """
    return all(map(is_attack_key, keys)) and minimize not in (None, lower_is_better)


def weakest_attack_warnings(
    keys: Collection[str], by: str, minimize: bool | None, lower_is_better: bool | None
) -> list[Note]:
    """Return a warning if an attack key is tuned for the best score."""
    if not (attack_keys := [*filter(is_attack_key, keys)]) or minimize not in (None, lower_is_better):
        return []
    worst = "validation_loss: max" if by in TUNING_COSTS else f"{by}: {'max' if lower_is_better else 'min'}"
    remedy = f"For the strongest, write `by: {{{worst}}}`"
    if len(attack_keys) < len(keys):
        remedy = "List the attacks in the grid instead, and write `worst_over: attack`"
    fact = f"Choosing {' and '.join(attack_keys)} by the best {by} picks the weakest attack."
    return [Note("weak attack", fact, advice=f"{remedy}.")]
