"""What mesh.py measured, as tables and as a picture."""

import ssl
import statistics
from pathlib import Path
from typing import NamedTuple

import torch

from kuiper._base.roles import SERVER, WORKER
from kuiper.identity.environment import environment
from kuiper.link import EDGE, SHARED, Channel

TRANSPORTS = ("mesh", "mesh, TLS", "collective, gloo")
COLOURS = dict(zip((*TRANSPORTS, "memcpy"), ("#1f6fb4", "#a5c8ec", "#7c8797", "#dfe3e8"), strict=True))


class Load(NamedTuple):
    """What a step moves: a model of `model` floats to each worker, a row of `row` floats from each."""

    workers: int
    model: int
    row: int

    @property
    def gigabytes(self) -> float:
        return 4e-9 * self.workers * (self.row + (self.model if self.model > 1 else 0))

    def channels(self) -> tuple[Channel, Channel]:
        gradient = Channel("gradient", 2, self.row, layout=EDGE, columns=("loss",))
        return (Channel("model", 1, self.model, SERVER, WORKER, SHARED, reply=gradient), gradient)


class Measured(NamedTuple):
    """Seconds of each step by transport; memory at the most, GB, of the server and of all workers."""

    seconds: dict[str, list[float]]
    server: float
    workers: float

    def median(self, name: str) -> float:
        return statistics.median(self.seconds[name])

    def to_gloo(self, name: str) -> float:
        """The speed, gloo's being 1."""
        return self.median(TRANSPORTS[-1]) / self.median(name)


def table(found: dict[Load, Measured]) -> list[str]:
    lines = [
        "| workers | floats | transport | GB/s, median | best | ratio to gloo | ms per step | steps |",
        "|" + "---|" * 8,
    ]
    for load, measured in found.items():
        for name, times in measured.seconds.items():
            middle = measured.median(name)
            cells = (
                load.workers,
                f"{load.row:,}",
                name,
                f"{load.gigabytes / middle:.2f}",
                f"{load.gigabytes / min(times):.2f}",
                f"{measured.to_gloo(name):.2f}",
                f"{1e3 * middle:.1f}",
                len(times),
            )
            lines.append(f"| {' | '.join(map(str, cells))} |")
    return lines


def draw(panels: dict[str, dict[Load, Measured]], path: Path) -> None:
    """Bars of the median, GB/s; their labels are multiples of gloo's."""
    import matplotlib

    matplotlib.use("Agg")
    from matplotlib import pyplot

    figure, every = pyplot.subplots(len(panels), figsize=(8, 3.2 * len(panels)), layout="constrained")
    for axes, (title, found) in zip(every, panels.items(), strict=True):
        for index, (name, colour) in enumerate(COLOURS.items()):
            rates = [load.gigabytes / measured.median(name) for load, measured in found.items()]
            bars = axes.bar(
                [at + 0.2 * (index - 1.5) for at in range(len(found))], rates, 0.19, label=name, color=colour
            )
            axes.bar_label(bars, [f"{measured.to_gloo(name):.2f}" for measured in found.values()], fontsize=8)
        labels = [f"{one.workers} workers\n{one.row:,} floats" for one in found]
        axes.set_xticks(range(len(found)), labels)
        axes.set_ylabel("GB/s")
        axes.set_title(f"{title}: median (labels: times gloo)", fontsize=10)
        axes.spines[["top", "right"]].set_visible(False)
        axes.set_ylim(0, 1.2 * axes.get_ylim()[1])
    every[0].legend(ncols=4, fontsize=8, frameon=False, loc="upper center")
    figure.savefig(path, dpi=130)


def report(both: dict[Load, Measured], rows: dict[Load, Measured], killed: dict[str, list[float]], kill: Load) -> str:
    """Markdown.

    Args:
        both: model out and row in.
        rows: rows only.
        killed: seconds until a kill was noticed, by when it was.
        kill: what moved then.
    """
    every = [*both.values(), *rows.values()]
    lines = ["Models sent and gradients received, combined:", "", *table(both), ""]
    lines += ["Gradients received only:", "", *table(rows), ""]
    lines += [
        f"SIGKILL of one worker out of {kill.workers}, {kill.row:,} floats, TLS; time until the server detects it:",
        "",
    ]
    for when, times in killed.items():
        middle, worst = 1e3 * statistics.median(times), 1e3 * max(times)
        lines.append(f"- {when}: {middle:.1f} ms, worst of {len(times)} {worst:.1f} ms")
    here = environment()
    versions = (
        f"kuiper {here['packages']['kuiper']}, torch {torch.__version__}, {' '.join(ssl.OPENSSL_VERSION.split()[:2])}"
    )
    server, workers = max(one.server for one in every), max(one.workers for one in every)
    lines += [
        "",
        f"Measured with {versions} on {here['cpu']}, {here['cores']} cores.",
        f"Peak memory with all three transports open: {server:.1f} GB in the server, {workers:.1f} GB in all workers.",
    ]
    return "\n".join(lines) + "\n"
