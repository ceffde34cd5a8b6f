"""Draw the final accuracy of the privacy study against epsilon, from its records.

python -m evals.privacy.plot
"""

from pathlib import Path

from matplotlib.figure import Figure

from evals.reproductions.studies import SUMMARIES, half, last, tuned_clips


def main() -> None:
    tuned = {name: last(lines, "top_1") for name, (_, lines) in tuned_clips(SUMMARIES["privacy"].groups()).items()}
    scores = {name: (values.mean(), half(values)) for name, values in tuned.items()}
    figure = Figure(figsize=(6, 3.6), layout="constrained")
    axes = figure.subplots()
    epsilons = sorted(float(name) for name in scores if name[0].isdigit())
    means, halves = zip(*(scores[f"{each:g}"] for each in epsilons), strict=True)
    axes.errorbar(epsilons, means, halves, marker="o", capsize=3, label="DP-FedAvg")
    for name, colour, style in (("FedAvg", "black", "-"), ("Clipping only", "tab:orange", "--")):
        axes.axhline(scores[name][0], color=colour, linestyle=style, linewidth=1.2, label=name)
    axes.set(xscale="log", xlabel="Epsilon at delta 1e-5", ylabel="Test accuracy (%)")
    axes.set_xticks(epsilons, [f"{each:g}" for each in epsilons])
    axes.minorticks_off()
    axes.grid(alpha=0.3)
    axes.legend(loc="lower right")
    figure.savefig(Path(__file__).with_name("accuracy.png"), dpi=130)


if __name__ == "__main__":
    main()
