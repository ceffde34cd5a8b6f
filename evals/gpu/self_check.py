"""Repeat the self-check of a correct job, which the GPU's rounding must never refuse."""

from collections import Counter
from pathlib import Path

from evals.gpu.session import Session
from evals.gpu.training import samples, spec
from kuiper._base.kernel_settings import settings_restored
from kuiper.config.compose import compose
from kuiper.config.load import load
from kuiper.errors import SpecError
from kuiper.runtime.build.settings import Settings, Site, configure_torch
from kuiper.runtime.build_steps import build_local

REPEATS, SECONDS = 20, 60


def measure(session: Session, folder: Path) -> None:
    """Run the check for several seeds, and show how often each verdict occurs."""
    if not session.fits("self-check", SECONDS):
        return
    size, batch, repeats = (8, 8, 2) if session.small else (32, 64, REPEATS)
    images = samples(folder / "self-check.npz", (3, size, size), 8 * batch, 20)
    conf = {"model": {"_target_": "own_objects.model"}, "optimizer": {"_target_": "torch.optim.Adam"}, "tf32": True}
    conf |= {"dataset": {"npz": {"path": str(images)}}, "batch_size": batch, "num_workers": 2, "steps": 3}
    verdicts = Counter[str]()
    for seed in range(1, repeats + 1):
        settings = Settings.of(
            compose(load(spec(folder, "self-check", **conf, seed=seed), simulate=True), simulate=True)
        )
        try:
            with settings_restored():
                configure_torch(settings, session.device)
                found = build_local(settings, Site(session.device)).verdict
        except SpecError as error:
            session.fail(f"self-check with seed {seed}", error.message)
            verdicts["refused"] += 1
        else:
            verdicts["unchecked" if found.unchecked else "passed" if found.shortcuts else "without shortcuts"] += 1
    session.show("", f"Self-check of a correct job: {', '.join(f'{n} {name}' for name, n in verdicts.items())}.")
