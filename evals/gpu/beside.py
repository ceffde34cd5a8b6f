"""Time each rule beside its counterpart in ByzFL, on the same rows on the device."""

from functools import partial
from importlib.util import find_spec

from evals.gpu.rows import MEASURED, SMALL, F, random_rows
from evals.gpu.session import Session
from evals.rules.pairs import PAIRS, SETS


def measure(session: Session) -> None:
    """Both with the parameters at which they compute the same."""
    session.show("", "## Beside ByzFL", "")
    if find_spec("byzfl") is None:
        session.skip("beside ByzFL", "it is not installed")
        session.show("Not measured: ByzFL is not installed (`pip install byzfl==0.0.11`).")
        return
    rows = random_rows(SMALL if session.small else MEASURED, session.device)
    session.show(
        f"The same rows. Without {' and '.join(SETS)}, which try all sets of rows there. ByzFL's Clipping and ARC "
        "change their input, so their time includes a copy.",
        "",
        "| name | in ByzFL | ms | ms in ByzFL | speed-up |",
        "|---|---|---|---|---|",
    )
    for pair in PAIRS:
        if pair.theirs and pair.theirs not in SETS and session.fits(f"ByzFL's {pair.theirs}", 15):
            with session.part(f"ByzFL's {pair.theirs}"):
                ours, theirs = (1000 * session.seconds(partial(make(F), rows)) for make in (pair.ours, pair.byzfl))
                session.show(f"| {pair.name} | {pair.theirs} | {ours:.2f} | {theirs:.2f} | {theirs / ours:.1f} |")
