"""Draw the figure of the backdoor study from its records: `python -m evals.backdoors.results`."""

from pathlib import Path

import numpy as np
from matplotlib.figure import Figure

from evals.reproductions.studies import SUMMARIES, last

SCORES = {"top_1": ("clean accuracy", "#0072b2"), "attack_success_rate": ("attack success rate", "#d55e00")}


def main() -> None:
    groups = SUMMARIES["backdoors"].groups()
    attacks, aggregators = (list(dict.fromkeys(axis)) for axis in zip(*groups, strict=True))
    figure = Figure(figsize=(2.2 * len(attacks) + 1, 3.4), layout="constrained")
    places = np.arange(len(aggregators))
    for axes, attack in zip(figure.subplots(1, len(attacks), sharey=True), attacks, strict=True):
        for offset, (name, (label, color)) in zip((-0.2, 0.2), SCORES.items(), strict=True):
            values = np.array([last(groups[attack, aggregator], name) for aggregator in aggregators])
            middle, least, most = values.mean(1), values.min(1), values.max(1)
            spread = np.abs([middle - least, most - middle])
            axes.barh(places + offset, middle, 0.38, xerr=spread, color=color, label=label, error_kw={"lw": 0.8})
        axes.set(title=attack, xlim=(0, 100), xlabel="%", yticks=places, yticklabels=aggregators)
        axes.spines[["top", "right"]].set_visible(False)
    axes.invert_yaxis()
    figure.legend(*axes.get_legend_handles_labels(), loc="outside lower center", ncols=2, frameon=False)
    figure.savefig(Path(__file__).with_name("backdoors.png"), dpi=130)


if __name__ == "__main__":
    main()
