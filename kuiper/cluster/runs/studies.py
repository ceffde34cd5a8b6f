"""Record of a study, study.json in the folder of its cells: what is compared, and which runs belong to it."""

import os
import shlex
import shutil
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from itertools import groupby, repeat
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.cluster.files import read_json, write_json
from kuiper.cluster.paths import PACK, absolute, log_path_of
from kuiper.results import display_names, wandb_copies

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

FILE = "study.json"


@dataclass(frozen=True)
class StudyRecord:
    """A study as it was last submitted.

    Attributes:
        axes: key of job_conf -> short texts for its values, in order.
        tune: {over, by, worst_over} of the spec, or None.
        cells: their names, in order, each with its short text for the value of each key; older records have no texts.
        reused: cell -> directory of an equal run that was started under another name, or is not the cell's newest.
        search: the fields of `spec.study.Search`, or None.
        continued: run id -> its number of resumes, for interrupted runs that the last submit lets a search continue.
        runs: cell -> id of its own run at the last submit. Releases up to 0.5.0 recorded none.
        submitted: unix seconds; 0 in records of those releases.
        skipped: the labels of the combinations that are beyond their aggregator's bound.
        merged: the labels of those with zero attackers, for which a cell without an attack runs.
        experiment: the blocks `study` and `job_conf` as YAML, if it has `methods`. Its runs do not tell them, because
            they may have been submitted under other names.
    """

    name: str
    axes: dict[str, list[str]] = field(default_factory=dict)
    tune: dict[str, Any] | None = None
    cells: dict[str, dict[str, str]] = field(default_factory=dict)
    reused: dict[str, str] = field(default_factory=dict)
    search: dict[str, Any] | None = None
    continued: dict[str, int] = field(default_factory=dict)
    runs: dict[str, str] = field(default_factory=dict)
    submitted: float = 0.0
    skipped: list[dict[str, str]] = field(default_factory=list)
    merged: list[dict[str, str]] = field(default_factory=list)
    experiment: str = ""

    def save(self, folder: Path) -> None:
        """Write study.json to the folder of the study.

        Raises:
            KuiperError: it cannot be written.
        """
        reused = {cell: os.path.relpath(run_dir, folder) for cell, run_dir in self.reused.items()}
        write_json(folder / FILE, asdict(self) | {"reused": reused})


def experiments_of(specs: Iterable[Spec]) -> Iterator[str]:
    """Yield the blocks `study` and `job_conf` of each spec as YAML, which is slow to write and mostly the same."""
    from kuiper.spec.source import dump  # which brings YAML

    blocks = ({key: spec.document.data.get(key) for key in ("study", "job_conf")} for spec in specs)
    for data, equal in groupby(blocks):
        yield from repeat(dump(data), len(list(equal)))


def of_spec(spec: Spec, reused: Mapping[str, str]) -> StudyRecord | None:
    """Return the record of a spec's study; None where it has none."""
    study = spec.study
    if study is None:
        return None
    cells = {cell.name: cell.labels for cell in study.cells}
    tune, search = dict(study.tune) if study.tune else None, asdict(study.search) if study.search else None
    skipped, merged = study.labels_of(study.skipped), study.labels_of(study.unattacked)
    record = StudyRecord(spec.job_name, study.labels(), tune, cells, dict(reused), search)
    experiment = next(experiments_of([spec])) if study.methods else ""
    return replace(record, skipped=skipped, merged=merged, experiment=experiment)


def save_labels(spec: Spec) -> None:
    """Record the `labels` of a spec that was submitted. They replace those of all earlier runs of its name."""
    path = absolute(spec.log_path) / spec.job_name / display_names.FILE
    if path.parent.is_dir() and (spec.labels or path.exists()):
        write_json(path, {"labels": spec.labels})


def left_grid(folder: Path, study: StudyRecord) -> str:
    """Return a line about the cells on record in a folder that a study no longer has; '' without any.

    A cell whose run the study reuses has only changed its name, as all cells do when an axis is added or fixed.
    """
    before = load(folder) or StudyRecord(study.name)
    reused = {Path(run_dir).parent for run_dir in study.reused.values()}
    earlier = {
        cell: Path(before.reused[cell]).parent if cell in before.reused else folder / cell for cell in before.cells
    }
    left = [cell for cell, job_folder in earlier.items() if cell not in study.cells and job_folder not in reused]
    if not left:
        return ""
    where = os.path.relpath(earlier[left[0]].parent)
    kept = f"their runs are kept, and the pattern {shlex.quote(where)}/* includes them"
    return f"{len(left)} earlier jobs are no longer in the grid, such as {left[0]}: {kept}"


def read(folder: Path) -> dict[str, Any]:
    """Return the content of study.json, with the current directories of reused runs; {} if there is none."""
    known = read_json(folder / FILE) or {}
    if isinstance(known.get("reused"), dict):
        known["reused"] = {cell: str(_located(Path(run), folder)) for cell, run in known["reused"].items()}
    return known


def _located(run_dir: Path, folder: Path) -> Path:
    """Return where a reused run is. Releases up to 0.5.0 recorded absolute paths, which a move outdates."""
    if not run_dir.is_absolute():
        return absolute(folder / run_dir)
    old, log_path = log_path_of(run_dir), folder.parent
    candidates = [each / run_dir.relative_to(old) for each in (log_path, log_path.parent / old.name)]
    if not os.path.exists(old / folder.name / FILE):  # Otherwise this study is a copy of the one there.
        candidates.append(run_dir)
    return next(filter(os.path.exists, candidates), candidates[0])


def load(folder: Path) -> StudyRecord | None:
    """Read the study of a folder; None where there is none, or its record is damaged."""
    known = read(folder)
    try:
        if isinstance(known.get("cells"), list):  # of an older version
            known["cells"] = {name: {} for name in known["cells"]}
        return StudyRecord(**known)
    except TypeError:
        return None


def submitted(folder: Path) -> float:
    """Return when the study of a folder was last submitted, in unix seconds; 0 where there is none."""
    try:
        return (read_json(folder / FILE) or {}).get("submitted") or (folder / FILE).stat().st_mtime
    except OSError:
        return 0.0


def remove_reusing(log_path: Path) -> None:
    """Remove the folder of each study that has no run of its own, nor any more one of another name."""
    for path in log_path.glob(f"*/{FILE}"):
        study = load(path.parent)
        gone = study is not None and study.reused and not any(Path(run).exists() for run in study.reused.values())
        if gone and {one.name for one in path.parent.iterdir()} <= {FILE, display_names.FILE, wandb_copies.FILE}:
            shutil.rmtree(path.parent, ignore_errors=True)


def remove_empty(run_dir: Path) -> None:
    """Remove the folders above a run directory that is gone, unless other runs are in them."""
    folder, top = run_dir.parent, log_path_of(run_dir)
    with suppress(OSError):
        while folder != top:
            if {path.name for path in folder.iterdir()} <= {FILE, PACK, display_names.FILE, wandb_copies.FILE}:
                shutil.rmtree(folder)
            else:
                folder.rmdir()
            folder = folder.parent
