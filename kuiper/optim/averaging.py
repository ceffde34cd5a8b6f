"""Weights of averages over the steps so far, of iterates and of gradients."""

from kuiper.errors import SpecError

VARIANTS = ("repo", "paper")


def averaging_weight(weight: float, variant: str, floor: float | None = None) -> float:
    """Return a scheduled weight of the newest value in an average.

    Args:
        weight: of the schedule, in (0, 1].
        variant: 'repo' rounds to three places and then takes at least `floor`, as the code of Dahan & Levy (2024)
            does; 'paper' does not round.
        floor: least weight; None for that of the variant, 0.01 or 0.

    Raises:
        SpecError: an unknown variant.
    """
    if variant not in VARIANTS:
        raise SpecError(f"variant: {variant!r} is not known", f"choose {' or '.join(VARIANTS)}")
    if variant == "repo":
        return max(round(weight, 3), 0.01 if floor is None else floor)
    return max(weight, floor or 0.0)
