"""Rounds of federated averaging with 1,300 clients each, simulated on the device."""

import statistics
from pathlib import Path

from evals.gpu.session import Session
from evals.gpu.training import samples, simulated

CLIENTS, POPULATION, ROUNDS = 1300, 2600, 3


def measure(session: Session, folder: Path) -> None:
    """Seconds a round, after the first; in small with as many clients and a smaller model."""
    if not session.fits("federated rounds", 120):
        return
    model, shape, steps, batch = ("softmax", (4, 4), 1, 2) if session.small else ("mnist_cnn", (28, 28), 5, 20)
    data = samples(folder / "federated.npz", shape, POPULATION * batch, 20)
    fedavg = {"clients_per_round": CLIENTS, "local_steps": steps}
    conf = {"algorithm": {"fedavg": fedavg}, "num_workers": POPULATION, "rounds": ROUNDS, "eval_interval": ROUNDS}
    taken, config = simulated(session, data, "federated", model=model, batch_size=batch, **conf)
    seconds = statistics.median(taken)
    session.show(
        "",
        "## Federated rounds",
        "",
        f"{CLIENTS:,} of {POPULATION:,} clients a round, {steps} x {batch} samples each, {model}, engine "
        f"{config['conf']['engine']}: {seconds:.2f} s a round, {CLIENTS / seconds:,.0f} clients a second.",
    )
