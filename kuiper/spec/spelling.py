"""Numbers in `script.flags` keep their spelling, because a script gets its flags as text."""

import re
from collections.abc import Sequence

from yaml.representer import SafeRepresenter


class SpelledFloat(float):
    """A number such as `1e-3`. `str` gives it as it was typed, and labels and records treat it as any other float."""

    text: str

    def __str__(self) -> str:
        return self.text


SafeRepresenter.add_representer(SpelledFloat, SafeRepresenter.represent_float)


def as_typed(number: float, text: str, path: Sequence[str | int]) -> float | str:
    """Return the value of a number at a path of the spec. A flag with padding zeros, as `007` or `1.10`, is text."""
    key = ".".join(part for part in path if isinstance(part, str) and part != "<<")
    is_bound = "space" in path and not key.rpartition(".")[0].endswith("flags")  # of a search's range
    if text == str(number) or "script.flags." not in key or is_bound:
        return number
    if isinstance(number, int) or re.fullmatch(r"0\d.*|.*\.\d+0", text):
        return text
    spelled = SpelledFloat(number)
    spelled.text = text
    return spelled
