"""The tables of kuiper's own studies, on the pages beside their study files."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from math import fsum
from statistics import mean

import numpy as np

from evals.reproductions.oort import oort_report, oort_targets
from evals.reproductions.results import EVALS, Line, Study
from evals.reproductions.tables import final, markdown
from kuiper.analysis.curves import half_width
from kuiper.errors import RecordError

Groups = dict[tuple[str, ...], list[Line]]
"""The lines of all seeds, by the labels of a study's other keys."""
Rows = Iterator[Sequence[str]]


@dataclass(frozen=True)
class Summary:
    """A table that needs all runs of some studies, followed by the code and cost of those runs.

    Attributes:
        specs: the study files, relative to evals/.
        keys: the keys of the studies whose labels group the lines.
        rows: yields the headings, then the rows.
    """

    specs: tuple[str, ...]
    keys: tuple[str, ...]
    rows: Callable[[Groups], Rows]

    def groups(self) -> Groups:
        """Return the lines by the labels of `keys`, which are "" in a study without that axis.

        Raises:
            RecordError: a run has no line.
        """
        groups: Groups = {}
        for study in (Study(EVALS / spec) for spec in self.specs):
            for cell, line in zip(study.cells, study.lines(), strict=True):
                if line is None:
                    raise RecordError(f"{cell.job_name} has no record", "run `python -m evals.reproductions run STUDY`")
                assert cell.cell is not None
                groups.setdefault(tuple(cell.cell.labels.get(key, "") for key in self.keys), []).append(line)
        return groups

    def text(self) -> str:
        """Return the table and its source as Markdown."""
        groups = self.groups()
        lines = [line for group in groups.values() for line in group]
        commits = {line["commit"][:8] if line.get("commit") else line["code"] for line in lines}
        machines = {f"{line['cpu']} with PyTorch {line['torch']}" for line in lines}
        return (
            f"{markdown(*self.rows(groups))}\n\nFrom {len(lines)} recorded runs of code {', '.join(sorted(commits))}: "
            f"{fsum(line['cpu_seconds'] for line in lines) / 60:.1f} CPU minutes on {', '.join(sorted(machines))}."
        )


def last(lines: Sequence[Line], name: str) -> np.ndarray:
    """Return a value of each run's last evaluation."""
    return np.array([line["last"][name] for line in lines])


def half(values: Sequence[float] | np.ndarray) -> float:
    """Return the half-width of the 95% confidence interval of the mean."""
    return float(half_width(np.array(values)[:, None])[0])


def interval(values: Sequence[float] | np.ndarray, form: str = ".1f") -> str:
    return f"{np.mean(values):{form}} ± {half(values):{form.lstrip('+')}}"


def megabytes(lines: Sequence[Line], key: str = "bytes", digits: int = 1) -> str:
    return f"{mean(line[key] for line in lines) / 1e6:,.{digits}f} MB"


def backdoors(groups: Groups) -> Rows:
    attacks, aggregators = (list(dict.fromkeys(axis)) for axis in zip(*groups, strict=True))
    yield ["Aggregator", *attacks]
    names = {"clip_noise.0.4.0.002": "`clip_noise`, c 0.4", "rlr.4": "`rlr`, threshold 4"}
    for aggregator in aggregators:
        cells = [groups[attack, aggregator] for attack in attacks]
        pairs = (f"{mean(final(lines)):.1f} / {last(lines, 'attack_success_rate').mean():.1f}" for lines in cells)
        yield [names.get(aggregator, f"`{aggregator}`"), *pairs]


def diloco(groups: Groups) -> Rows:
    yield ["Method", "Test perplexity", "Data moved", "Per synchronization", "Simulated time"]
    names = "All-reduce", "DiLoCo, H = 20", "Streaming DiLoCo, 4 fragments, delay 2, mixing 0.5"
    for name, lines in zip(names, groups.values(), strict=True):
        seconds = f"{mean(line['clock'][-1] for line in lines):.1f} s"
        yield [name, interval(final(lines)), megabytes(lines, digits=0), megabytes(lines, "step_bytes"), seconds]


def diloco_attacked(groups: Groups) -> Rows:
    yield ["Aggregator", "Test perplexity under attack"]
    for (aggregator,), lines in groups.items():
        steps = [line["diverged"] for line in lines if line["diverged"] is not None]
        result = f"diverged with {len(steps)} of {len(lines)} seeds, by step {max(steps)}" if steps else ""
        yield [f"`{aggregator}`", result or interval(final(lines))]


def diloco_tuning(groups: Groups) -> Rows:
    algorithms, rates = (list(dict.fromkeys(axis)) for axis in zip(*groups, strict=True))
    yield ["Validation perplexity", *(f"Learning rate {rate}" for rate in rates)]
    names = "All-reduce", "DiLoCo, outer momentum 0.9 (the default)", "DiLoCo, outer momentum 0.6"
    for name, algorithm in zip(names, algorithms, strict=True):
        cells = (groups.get((algorithm, rate)) for rate in rates)
        yield [name, *(f"{last(lines, 'validation_perplexity').mean():.1f}" if lines else "not run" for lines in cells)]


def lora(groups: Groups) -> Rows:
    yield ["Method", "Trained parameters", "Data moved", "Accuracy (%)", "Attack success (%)"]
    names = "The head alone", "FFA-LoRA", "FedIT", "FedIT with a word trigger"
    for name, lines in zip(names, groups.values(), strict=True):
        measured = "attack_success_rate" in lines[0]["last"]
        success = interval(last(lines, "attack_success_rate")) if measured else "not measured"
        yield [name, f"{lines[0]['parameters']:,}", megabytes(lines), interval(final(lines)), success]


def personalization(groups: Groups) -> Rows:
    yield ["Method", "Mean", "Weighted mean", "Worst tenth", "Mean against FedAvg"]
    for (algorithm, steps, norm), lines in groups.items():
        name = {"local_only": "Training alone (`local_only`)", "ditto": "`ditto`, λ = 1"}.get(
            algorithm, f"`{algorithm}`"
        )
        name += f", `fine_tune_steps: {steps}`" * (steps != "0") + ", MLP with BatchNorm" * (norm == "batch")
        baseline = groups["fedavg", "0", norm]
        paired = "" if lines is baseline else interval(last(lines, "nodes_mean") - last(baseline, "nodes_mean"), "+.1f")
        columns = ("nodes_mean", "nodes_weighted_mean", "nodes_worst_decile")
        yield [name, *(interval(last(lines, column)) for column in columns), paired]


def tuned_clips(groups: Groups) -> dict[str, tuple[str, list[Line]]]:
    """Return the clipping norm with the best validation accuracy and its lines, by epsilon or baseline."""
    tried: dict[str, list[tuple[str, list[Line]]]] = {}
    for (_, clip), lines in groups.items():
        epsilon = lines[0]["settings"].get("central_dp", {}).get("gaussian", {}).get("epsilon")
        name = f"{epsilon:g}" if epsilon else "Clipping only" if clip else "FedAvg"
        tried.setdefault(name, []).append((clip, lines))
    return {name: max(each, key=lambda one: last(one[1], "validation_top_1").mean()) for name, each in tried.items()}


def privacy(groups: Groups) -> Rows:
    yield ["Epsilon", "Noise multiplier", "Clip", "Test accuracy (%)"]
    for name, (clip, lines) in tuned_clips(groups).items():
        yield [name, f"{lines[0]['last'].get('noise_multiplier', 0):g}", clip, interval(final(lines), ".2f")]


SUMMARIES = {
    "shakespeare_report": Summary(("oort/shakespeare.yml",), ("selector",), oort_report),
    "shakespeare_targets": Summary(("oort/shakespeare.yml",), ("selector",), oort_targets),
    "personalization": Summary(
        ("personalization/study.yml",), ("algorithm", "fine_tune_steps", "model.norm"), personalization
    ),
    "privacy": Summary(("privacy/study.yml", "privacy/fedavg.yml"), ("central_dp", "central_dp.clip"), privacy),
    "diloco": Summary(("diloco/study.yml",), ("algorithm",), diloco),
    "diloco_attacked": Summary(("diloco/attacked.yml",), ("aggregator",), diloco_attacked),
    "diloco_tuning": Summary(("diloco/tuning.yml",), ("algorithm", "optimizer.lr"), diloco_tuning),
    "backdoors": Summary(("backdoors/study.yml",), ("attack", "aggregator"), backdoors),
    "lora": Summary(("lora/study.yml",), ("model.lora", "attack"), lora),
}
