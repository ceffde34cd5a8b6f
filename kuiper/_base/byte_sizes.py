"""Numbers of bytes in messages and tables."""

UNITS = ((1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB"))


def size_text(count: float) -> str:
    """Return a number of bytes with three digits, such as 1.25 MB."""
    count = float(f"{count:.3g}")  # 999,700 bytes are 1 MB.
    length, unit = next((each for each in UNITS if count >= each[0]), (1.0, "B"))
    return f"{count:.0f} B" if unit == "B" else f"{count / length:,g} {unit}"
