"""The patterns of `script.scores`: pieces of a line, with `{name}` for a number and `{}` for any text."""

import re
from collections.abc import Iterator, Sequence

STEP = "step"
"""The name that sets the round of the scores that follow."""
FIELD = re.compile(r"\{([A-Za-z_]\w*)\s*(?:([*+-])\s*(\d+\.?\d*))?\}")
"""A name with an optional conversion. Any other brace is text."""
_DIGITS = r"(?:\d++\.?\d*+|\.\d++)(?:[eE][-+]?\d+)?"
# A number is neither the end of a word or of another number, nor the beginning of one.
_NUMBER = rf"(?:(?<![\w-])[-+])?(?:(?<![\d.]){_DIGITS}(?!\.?\d)|\b(?i:nan|inf)\b)"
_GROUPED = r"(?<![\d.])-?[1-9]\d{0,2}(?:,\d{3})+(?:\.\d+)?(?!\d)"  # 1,020.5
_WRAPPER = r"(?:(?:tensor|np\.float\d+)\()?"


class Pattern:
    """One entry of `script.scores`. A part before a line break describes the last line before it that is not blank.

    Attributes:
        anchor: its longest word, which every matching line contains; "" if it has none.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        *before, text = lines_of(text)
        self.before = Pattern(before[-1]) if before else None
        fields = FIELD.findall(text)
        self._names = [name for name, _, _ in fields]
        self._conversions = [(operator, float(operand or 0)) for _, operator, operand in fields]
        self._pieces = [_compile(piece, is_first=not index) for index, piece in enumerate(text.split("{}"))]
        self.anchor = max(FIELD.sub(" ", text).replace("{}", " ").split(), key=len, default="")

    def matches(self, line: str, previous: str = "") -> Iterator[tuple[int, dict[str, float]]]:
        """Yield the start and the numbers of each match in a line.

        The pieces are searched one after the other. A single expression with `.*?` for each `{}` would backtrack for
        minutes on a long line that nearly matches.
        """
        earlier = next(self.before.matches(previous), None) if self.before else (0, {})
        position = 0
        while earlier:
            found: list[re.Match[str]] = []
            for piece in self._pieces:
                match = piece.search(line, found[-1].end() if found else position)
                if match is None:
                    return
                found.append(match)
            texts = [text for match in found for text in match.groups()]
            yield (
                found[0].start(),
                dict(zip(self._names, map(_convert, texts, self._conversions), strict=True)) | earlier[1],
            )
            if found[-1].end() == position:
                return
            position = found[-1].end()


def lines_of(pattern: str) -> list[str]:
    """Split a pattern at its line breaks. Within YAML's single quotes, these stay a backslash and an n."""
    return re.split(r"\n|\\n", pattern.strip("\n"))


def score_names(patterns: Sequence[str]) -> list[str]:
    """Return the names of the scores in some patterns, in the order of their first use."""
    names = (name for pattern in patterns for name, _, _ in FIELD.findall(pattern))
    return [name for name in dict.fromkeys(names) if name != STEP]


def candidate_lines(text: str, patterns: Sequence[Pattern]) -> list[str]:
    """Return the lines of a text that contain the anchor of a pattern. This is much faster than matching each line."""
    if not all(pattern.anchor and not pattern.before for pattern in patterns):
        return text.split("\n")
    ends: dict[int, int] = {}
    for anchor in {pattern.anchor for pattern in patterns}:
        position = text.find(anchor)
        while position >= 0:
            end = text.find("\n", position)
            end = len(text) if end < 0 else end
            ends[text.rfind("\n", 0, position) + 1] = end
            position = text.find(anchor, end)
    return [text[start : ends[start]] for start in sorted(ends)]


def _compile(piece: str, is_first: bool) -> re.Pattern[str]:
    """Return the expression for the text between two `{}`. Any white space may stand between its words."""
    parts: list[str] = []
    position = 0
    for field in FIELD.finditer(piece):
        parts += map(re.escape, piece[position : field.start()].split())
        is_beside_comma = piece[: field.start()].endswith(",") or piece[field.end() :].startswith(",{")
        parts.append(f"{_WRAPPER}({_NUMBER})" if is_beside_comma else f"{_WRAPPER}({_GROUPED}|{_NUMBER})")
        position = field.end()
    expression = r"\s*".join([*parts, *map(re.escape, piece[position:].split())])
    begins_with_word = is_first and re.match(r"\s*\w", piece)
    return re.compile(rf"(?<!\w){expression}" if begins_with_word else expression)  # "acc" is not in "local_acc"


def _convert(text: str, conversion: tuple[str, float]) -> float:
    value, (operator, operand) = float(text.replace(",", "")), conversion
    if not operator:
        return value
    converted = value * operand if operator == "*" else value + operand if operator == "+" else value - operand
    return float(f"{converted:.12g}")  # 0.57 * 100 is 57, so that it reaches a target of 57
