"""Write a benchmark's result into the page that describes it."""

from pathlib import Path

ROOT = Path(__file__).parents[1]
MANUAL, SPEED, SCALING = ROOT / "docs/speed.md", ROOT / "evals/speed/README.md", ROOT / "evals/speed/scaling.md"
END = "<!-- end -->"


def publish(page: Path, name: str, *lines: str) -> None:
    """Replace the text between `<!-- result NAME -->` and the next `<!-- end -->` of a page."""
    start = f"<!-- result {name} -->"
    before, rest = page.read_text().split(start)
    page.write_text("\n".join([before + start, *lines, rest[rest.index(END) :]]))
