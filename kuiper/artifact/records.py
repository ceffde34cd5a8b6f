"""The files of one run in an artifact. Numbers are kept, and text only in the fields that are listed here."""

import json
import pickle
import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path, PurePosixPath
from typing import Any

from kuiper._base.secrets import masked
from kuiper.agent.fetch import HISTORY
from kuiper.artifact.aliases import LOGS, Aliases, without_default_paths
from kuiper.cluster.paths import ARTIFACT
from kuiper.cluster.runs.checkpoint_files import checkpoint_name, stored_steps
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.run_state import PARENT
from kuiper.cluster.runs.states import JobStatus
from kuiper.compat import formats
from kuiper.config.compose import dump
from kuiper.record.metrics import read_metrics
from kuiper.record.perf import PROTOCOL, load_perf
from kuiper.results import display_names
from kuiper.results.caveats import DOUBTFUL_SCORES, UNCHECKED
from kuiper.results.early_end import is_held
from kuiper.results.phases import PHASES
from kuiper.results.preprocessing import PREPROCESSING
from kuiper.results.variables import REFERENCES, replaced_at, shared_config, without_values
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.weights import staged_name

Files = dict[str, bytes | Path]
"""Contents by their names in the artifact. A path stands for a file that is copied unchanged."""

_TEXT = frozenset([
    "event", "unit", "algorithm", "model", "dataset", "data", "digest", "score", "non_finite", "early_end", "cause",
    "kind", "device", "role", "name", "nodes_set", "epsilon_covers", "randomness", "momentum", "statistics",
    "data_set", "sample_mode", "gradient_policy", "task", "run_id", "settings", "conditions", "scoring",
])  # fmt: skip
_JOB = (
    "series", "run_id", "mode", "task", "allow", "tolerate", "retry", "code", "extended", "pause_at",
    "rules", "work_rule", "not_given", "split",
)  # fmt: skip
_PARENT = "job_name", "run_id", "step", "changed", "byzantine", "spent", "keeps_initial"
_LEDGER = "series", "run_id", "mode", "created", "grace", "position", "seen", "smoke", "resumes"
_FIELDS = {
    "environment.json": ("python", "cpu", "cpu_kind", "cores", "packages", "code", "device", "gpu"),
    "exit.json": ("reason", "code", "signal", "started", "ended", "attempts", "error_cause"),
    "data.json": ("dataset", "held", "frozen"),
    "device.json": ("device",),
    "labels.json": ("nodes", "classes", "counts", "all_nodes", "all_classes"),
    "memory.json": ("gpu", "host", "has_shared"),
    "privacy.json": ("rounds", "epsilon"),
}
_DIGITS = dict.fromkeys((*PHASES, "cpu"), 6) | {"time": 3}
"""Further digits of these wall times are noise, which would make up most of the archive."""
_QUOTED = re.compile(r"""(['"])(?:\\.|(?!\1).)*\1""")


def encoded(name: str, content: Mapping[str, Any]) -> bytes:
    """Return the bytes of a JSON file, with its format version."""
    return json.dumps(formats.stamped(PurePosixPath(name), content)).encode()


def some(values: Mapping[str, Any], keys: Collection[str]) -> dict[str, Any]:
    """Return the entries of a mapping that have these keys."""
    return {key: value for key, value in values.items() if key in keys}


class RunRecords:
    """Writes the records of a run that has ended.

    Attributes:
        resolved, config: its configuration, with and without secrets and text from the environment.
        conf: its resolved job_conf in the artifact.
        data: the paths of a script's `data` in the artifact.
        labels: those with which its job or study was last submitted.
    """

    def __init__(
        self, job: Job, status: JobStatus, config: Mapping[str, Any], ordinals: Mapping[str, str], aliases: Aliases
    ) -> None:
        self.job, self.resolved, self._status, self._aliases = job, config, status, aliases
        self.config = without_default_paths(shared_config(config, ordinals))
        self.has_started = not is_held(status.early_end)
        self.conf = aliases.conf(self.config)
        work = config["job"].get("work", {})
        self.data: list[str] = [*work.get("data", ()), *map(aliases.path, work.get("other_data", ()))]
        if job.kind.records_lookups:  # The others are named by job_conf, or were only copied to the hosts.
            read = formats.read_json(job.run_dir / "ps" / "inputs.json") or {}
            self.data = [name for name in self.data if f"data.{name}" in read]
        latest = formats.read_json(job.paths.log_path / job.job_name.partition("/")[0] / display_names.FILE)
        self.labels: dict[str, str] = (latest or config["job"].get("settings", {})).get("labels") or {}

    @property
    def name(self) -> str:
        return self._aliases.cell(self.job.job_name, self.job.cell)

    @property
    def folder(self) -> str:
        return f"{LOGS}/{self.name}/{self.job.run_id}"

    def files(self, checkpoints: bool) -> Files:
        """Return its files by their names within its folder."""
        run_dir = self.job.run_dir
        files: Files = {"config.yaml": dump(self._config()).encode(), "job.json": encoded("job.json", self._ledger())}
        for folder in (run_dir, *(run_dir / process.name for process in self.job.processes)):
            found = [*self._records(folder), *(self._models(folder) if checkpoints else ())]
            files |= {(folder / name).relative_to(run_dir).as_posix(): content for name, content in found}
        for path in sorted(run_dir.glob(f"{PARENT}/*")) if checkpoints else ():
            files[f"{PARENT}/{path.name}"] = self._metrics(path) if path.name == "metrics.jsonl" else path
        return files

    def _permitted(self, value: Any) -> Any:
        """Return nested values without the text that no list permits."""
        if isinstance(value, list | tuple):
            return type(value)(self._permitted(each) for each in value if not isinstance(each, str))
        if not isinstance(value, Mapping):
            return value
        kept = {}
        for key, each in value.items():
            if key in _TEXT or not isinstance(each, str):
                kept[key] = each if key in _TEXT else self._permitted(each)
            elif key == "host":
                kept[key] = self._aliases.host(each)
            elif key == "reason":  # That of a lost process may quote a network error.
                kept[key] = each if value.get("event") == "diverged" else "was lost"
        return kept

    def _config(self) -> dict[str, Any]:
        job, aliases = self.config["job"], self._aliases
        kept = {"job_name": self.name, "cell": aliases.labels(job.get("cell", {})), "spec_folder": str(ARTIFACT)}
        kept |= some(job, _JOB) | self._permitted(
            some(job, ("recover", "default_checkpoints", "first_placement", "lost_state", "keeps_frozen"))
        )
        kept |= self._seed_references()
        if references := job.get(REFERENCES):
            kept[REFERENCES] = {key: text for key, text in references.items() if key != "init_from"}
        if "command_line" in job:  # Readers recognize a script by it. Its words have the author's paths and variables.
            kept["command_line"] = {}
        if self.labels:
            kept["settings"] = {"labels": aliases.labels(self.labels)}
        if weights := job.get("weights"):
            kept["weights"] = some(weights, ("digest", "preprocessing")) | {
                "file": str(ARTIFACT / staged_name(weights))
            }
        if parent := job.get("parent"):
            kept["parent"] = some(parent, _PARENT) | {
                "configuration": aliases.numbered("parent", parent["configuration"]),  # a digest of paths and hosts
                "folder": str(ARTIFACT / self.folder / PARENT),
            }
        processes = self._permitted(self.config["processes"])
        return some(self.config, ("format",)) | {"job": kept, "processes": processes, "conf": self.conf}

    def _seed_references(self) -> dict[str, Any]:
        """Return the references to the seed whose text the anonymous configuration still has."""
        references, text = self.config["job"].get("seed_references", {}), str(self.conf)
        kept = {key: ends for key, ends in references.items() if ends[0] in text}
        return {"seed_references": kept} if references else {}

    def _ledger(self) -> dict[str, Any]:
        """Return job.json. It places every process on this machine, so that no command contacts an alias."""
        job, status, run_dir = self.job, self._status, str(ARTIFACT / self.folder)
        results = {name: getattr(status, name) for name in ("evaluation", "diverged", "degraded", "early_end")}
        final = {"state": status.state.value, "reason": "", "causes": sorted(map(str, status.causes))}
        return some(vars(job), (*_LEDGER, *["is_script"] * job.is_script)) | {
            "job_name": self.name,
            "cell": self._aliases.labels(job.cell),
            "run_dir": run_dir,
            "first": job.first and self._aliases.numbered("submit", job.first),
            "processes": [{"name": process.name, "host": LOCAL} for process in job.processes],
            "sites": [{"address": {"host": LOCAL, "python": "python"}, "run_dir": run_dir}],
            "final": final | self._permitted(results) | {"caveats": self._caveats(status.caveats)},
        }

    def _records(self, folder: Path) -> Iterator[tuple[str, bytes]]:
        for name, keys in _FIELDS.items():
            if content := formats.read_json(folder / name):
                kept = some(content, keys) | ({"first_error": None} if name == "exit.json" else {})
                if "variables" in content:
                    kept["variables"] = some(content["variables"], ("ATEN_CPU_CAPABILITY", "OMP_NUM_THREADS"))
                yield name, encoded(name, kept)
        if inputs := formats.read_json(folder / "inputs.json"):
            inputs = {self._aliases.labels(key): each for key, each in inputs.items()}  # A key of `data` is a path.
            digests = {key: {"name": key, "digest": each["digest"], "modified": 0.0} for key, each in inputs.items()}
            yield "inputs.json", encoded("inputs.json", digests)
        if (folder / "metrics.jsonl").exists():
            yield "metrics.jsonl", self._metrics(folder / "metrics.jsonl")
        if (folder / "training_perf").exists():
            perf = load_perf(folder / "training_perf")
            kept = self._permitted(perf) | {"job_name": self.name, "config": self.conf} | self._seed_references()
            kept |= {"model": self.conf["model"]["name"]} if "name" in self.conf.get("model", ()) else {}
            kept |= {"caveats": self._caveats(perf["caveats"])} if "caveats" in perf else {}
            yield "training_perf", pickle.dumps(kept, PROTOCOL)

    def _metrics(self, path: Path) -> bytes:
        events = [self._permitted(event) for event in read_metrics(path)]
        for event in events:
            digits = _DIGITS if event["event"] == "step" else {}
            event |= {key: round(event[key], digits[key]) for key in digits if isinstance(event.get(key), float)}
        for first in events[:1]:
            first[formats.KEY] = formats.VERSIONS[path.name]
        return "".join(f"{json.dumps(event)}\n" for event in events).encode()

    def _models(self, folder: Path) -> Iterator[tuple[str, bytes | Path]]:
        """Yield a process's saved model and its checkpoints."""
        names = [HISTORY, PREPROCESSING, *map(checkpoint_name, sorted(stored_steps(folder)))]
        patterns = "*.safetensors", "model.json", "pretrained/*", "checkpoint/*.state"
        for path in (
            *(folder / name for name in names),
            *sorted(one for each in patterns for one in folder.glob(each)),
        ):
            name = path.relative_to(folder).as_posix()
            if path.name in ("model.json", "config.json", "adapter_config.json", "tokenizer_config.json"):
                about = self._aliases.resolved(self._without_values(json.loads(path.read_bytes())))
                yield name, json.dumps(masked(about) if path.name == "model.json" else about).encode()
            elif path.is_file() and path.suffix != ".md":  # A model card names the path of its base model.
                yield name, path

    def _without_values(self, about: dict[str, Any]) -> dict[str, Any]:
        """Return the description of a saved model with references in place of text from the environment."""
        references = self.config["job"].get(REFERENCES, {})
        origins = {
            key: without_values(text, self.resolved) for key, text in about.items() if "name_or_path" in key and text
        }
        return dict(replaced_at(about, references | origins))

    def _caveats(self, caveats: Mapping[str, str]) -> dict[str, str]:
        """Return the caveats without the exceptions and the lines of output that they quote."""
        kept = {label: "a check could not be made" if label == UNCHECKED else text for label, text in caveats.items()}
        if doubts := kept.get(DOUBTFUL_SCORES):
            patterns = [repr(pattern) for pattern in self.conf["script"]["scores"]]
            kept[DOUBTFUL_SCORES] = _QUOTED.sub(lambda found: found[0] if found[0] in patterns else "'...'", doubts)
        return {label: without_values(text, self.resolved) for label, text in kept.items()}
