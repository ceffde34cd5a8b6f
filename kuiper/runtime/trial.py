"""`python -m kuiper.runtime.trial [model|shards|steps|costs]`: build a job once, and print what fails as JSON.

The resolved configuration comes on stdin. Each part is made as a process of the job makes it, and used
once: a gradient, a score, the rule and the attack on rows of noise.
"""

from __future__ import annotations

import gc
import json
import logging
import math
import os
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import ExitStack, redirect_stdout
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.nn.parameter import is_lazy

from kuiper import registry
from kuiper._base import user_code
from kuiper._base.score import undefined
from kuiper._base.tensors import stored_values
from kuiper.algorithms.base import Algorithm
from kuiper.compression import Compressor
from kuiper.config.bounds.own_server import shares_no_weights
from kuiper.config.bounds.rows import arrival, expected
from kuiper.config.sizes import shape
from kuiper.data import Dataset
from kuiper.data.targets import UNITS, kind_of
from kuiper.errors import KuiperError, SpecError
from kuiper.identity.gpus import MASK
from kuiper.learner import FlatModel, Learner
from kuiper.learner.evaluation.batch_pass import batch_size
from kuiper.learner.evaluation.evaluate import evaluate
from kuiper.learner.module.tensors import batch_norm_layers
from kuiper.record import Recorder
from kuiper.record.checkpoints import CheckpointManager
from kuiper.record.trackers.user_log import capturing_wandb
from kuiper.runtime.build import Builder, inferred
from kuiper.runtime.build.label_counts import label_counts
from kuiper.runtime.build.torch_objects import is_torch_optimizer
from kuiper.runtime.calibration import coding_ns, forward_ms, optimizer_ms
from kuiper.runtime.checks.data_use import report_data_use
from kuiper.runtime.checks.self_check import checked_learner
from kuiper.runtime.checks.state_size import built_in_bytes
from kuiper.runtime.missing_files import missing_file_remedy
from kuiper.runtime.trial_memory import MemoryMeter
from kuiper.runtime.trial_run import extrapolate, first_round

SCORED = 1000  # test samples
FEW, PROBED = 4, 128  # test samples from which the memory of a large model's evaluation is extrapolated
LARGE = 64 << 20  # bytes that stand out from the allocator's noise
BATCHED = 16  # nodes that a batched engine is timed with
ONLY_MODEL, STEPS, COSTS, ONLY_SHARDS = "model", "steps", "costs", "shards"
VALUES = 1 << 22  # of noise for a rule or an attack
_VERBS = ("is ", "needs ", "fails: ")  # of messages that continue a sentence which begins with their key
Problem = dict[str, str]


def trial(
    config: Mapping[str, Any],
    only_model: bool = False,
    steps: bool = False,
    costs: bool = False,
    only_shards: bool = False,
) -> dict[str, Any]:
    """Build a job and use each of its parts once.

    Args:
        config: the resolved configuration.
        only_model: build the model and what it needs, and nothing else.
        steps: also take some steps of the job, a simulation, to estimate its seconds and bytes.
        costs: also time the optimizer and the compressor.
        only_shards: split the data among the nodes, and nothing else.

    Returns:
        problems: each with key, message and remedy; warnings: those that the log of a run would have;
        job: a description of what was built, if nothing failed.
    """
    kept, log = _Kept(logging.WARNING), logging.getLogger("kuiper")
    log.addHandler(kept)
    inferred.log.addHandler(announced := _Kept(logging.INFO))
    try:
        with capturing_wandb(config), tempfile.TemporaryDirectory(prefix="kuiper-trial-") as folder:
            tried = _Trial(config, Path(folder), costs)
            tried.has_data = steps or tried.builder._keep_to_this_machine()
            whole = tried.count_steps if steps and _takes_gpu(config) else tried.run
            (tried.run_model if only_model else tried.run_shards if only_shards else whole)()
            if costs and tried.algorithm and not tried.problems:
                tried.built["ms_per_sample"] += tried.attempt("optimizer", partial(optimizer_ms, tried.algorithm)) or 0
                tried.built["compression_cost"] = tried.attempt("compressor", partial(coding_ns, tried.algorithm))
        if steps and not tried.problems:
            tried.built |= tried.attempt("algorithm", lambda: extrapolate(config, tried.steps)) or {}
    finally:
        log.removeHandler(kept)
        inferred.log.removeHandler(announced)
    lines = [line for line in announced.lines if line not in kept.lines]
    if lines or "sizes" in tried.built:
        tried.built["inferred"] = lines
    return {"problems": tried.problems, "warnings": kept.lines, "job": tried.built if not tried.problems else {}}


def _takes_gpu(config: Mapping[str, Any]) -> bool:
    return config["processes"][0]["device"] != "cpu" and torch.cuda.is_available()


class _Kept(logging.Handler):
    """Keeps each message once."""

    def __init__(self, level: int) -> None:
        super().__init__(level)
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if (line := record.getMessage()) not in self.lines:
            self.lines.append(line)


class _Trial:
    def __init__(self, config: Mapping[str, Any], folder: Path, costs: bool = False) -> None:
        self.config, self.conf, self.folder = config, config["conf"], folder
        self.builder, self.costs = Builder(config), costs
        self.problems: list[Problem] = []
        self.built: dict[str, Any] = {}
        self.has_data = True
        self.steps = 0
        self.algorithm: Algorithm | None = None
        self.meter = MemoryMeter()

    def run(self) -> None:
        """Try first the parts that need no other, then those made of them, up to the first that fails."""
        conf, builder = self.conf, self.builder
        torch.set_num_threads(conf["threads"])
        adversary = self.attempt("attack", builder.adversary)
        self.attempt("devices", builder.clock)
        self.attempt("loss", lambda: builder.task)
        if not conf["schedule"].get("_inline_"):
            self.attempt("schedule", lambda: self.schedule(builder.factory("schedule")))
        if not is_torch_optimizer(conf["optimizer"]):
            self.attempt("optimizer", lambda: builder.make("optimizer"))
        for group in registry.groups_passed(conf["algorithm"]):
            self.attempt(group, self.selector if group == "selector" else partial(builder.part, group))
        data = self.attempt("dataset", self.dataset)
        if data is None:
            return
        largest_shard = self.attempt("partition", lambda: max(map(len, builder.shards(data))))
        report_data_use(builder, data)
        self.attempt("model", lambda: self.builder.model(data, "cpu", largest_shard))
        if self.problems:
            return
        learner = self.attempt("engine", lambda: checked_learner(builder, adversary, "cpu", data))
        if learner is None:
            return
        if (optimizer := self.attempt("optimizer", lambda: builder.optimizer(learner))) is not None:
            self.attempt("schedule", lambda: self.schedule(builder.schedule(learner, optimizer)))
        if self.problems:
            return
        self.attempt("model", lambda: self.learn(learner))
        self.attempt("loss", lambda: self.score(learner, data))
        self.built["sizes"] = self.sizes(learner, data)
        self.attempt("algorithm", lambda: self.rule(learner, adversary))
        if adversary.acts_on in ("gather", "rows", "batches") and not shares_no_weights(conf["algorithm"]):
            self.attempt("attack", lambda: self.attack(learner, adversary))
        nodes = np.arange(min(builder.n, BATCHED if conf["engine"] == "batched" else 1))
        self.steps = builder.steps(learner)
        self.built |= {
            "parameters": learner.parameters,
            "tensors": tensor_kinds(learner.model, [] if self.problems else builder.private_tensors(learner.model)),
            "samples": len(learner.data.train),
            "shape": list(data.shape),
            "classes": data.classes,
            "unit": UNITS[kind_of(data.targets)],
            "smallest_shard": int(learner.batches.sizes.min()),
            "labels": None if builder.values.client_dataset else label_counts(learner.batches),
            "ms_per_sample": self.attempt("model", lambda: forward_ms(learner, nodes, self.costs or len(nodes) > 1)),
        }
        self.built["sizes"] |= builder.message_sizes
        is_simulated_here = self.config["job"]["mode"] == "simulate" and builder.loads_test_set
        has_all_data = is_simulated_here or not builder.values.client_dataset
        if builder.message_sizes and has_all_data and not self.problems:
            self.built["sizes"] |= self.attempt("algorithm", partial(first_round, self.config)) or {}
        self.built["sizes"]["private"] = 4 * sum(self.built["tensors"].get("private", {}).values())
        if self.algorithm and not self.problems:
            if getattr(learner.model.step, "keeps_optimizer", False):  # The earlier calls have not kept it.
                self.attempt("algorithm", self.algorithm.warm_up_rows)
            self.built["sizes"]["node_state"] = built_in_bytes(self.algorithm) + learner.model.node_calls.trial_bytes

    def count_steps(self) -> None:
        """Find the length of a job that is timed on a GPU. Its code sees that GPU, so nothing is tried on the CPU."""
        builder = self.builder
        self.steps = self.attempt("model", lambda: builder.steps(builder.learner(builder.adversary(), "cuda")))

    def run_model(self) -> None:
        """Try the model with the weights that it starts from; read the data set only where its yaml has no shape."""
        dataset = self.conf["dataset"]
        sides, classes = shape(dataset), dataset.get("_classes_")
        if sides is not None and classes is not None and dataset.get("_inputs_", "numbers") == "numbers":
            known = sides, dataset.get(classes, classes), {"tokens": 0, "per_token": False, "causal": False}
            module = self.attempt("model", lambda: self.builder.module(*known))
        elif (data := self.attempt("dataset", self.dataset)) is not None:
            module = self.attempt("model", lambda: self.builder.model(data, "cpu").module)
        else:
            return
        if module is not None:
            self.built["has_batch_norm"] = bool(batch_norm_layers(module))
            tensors = [each for each in module.parameters() if not is_lazy(each)]
            self.built["sizes"] = {
                "parameters": sum(each.numel() for each in tensors if each.requires_grad),
                "frozen": sum(each.nbytes for each in tensors if not each.requires_grad),
            }

    def run_shards(self) -> None:
        """Find out whether the nodes differ in size. Clients' own datasets may be on other hosts, and are not read."""
        if self.builder.values.client_dataset or (data := self.attempt("dataset", self.dataset)) is None:
            return
        if (shards := self.attempt("partition", lambda: self.builder.shards(data))) is not None:
            sizes = np.array([len(each) for each in shards])
            self.built["has_unequal_clients"] = inferred.are_unequal(sizes, self.conf["partition"])

    def sizes(self, learner: Learner, data: Dataset) -> dict[str, int]:
        """Return the fields of `kuiper.config.memory.sizes.Sizes` that were measured."""
        frozen = sum(stored_values(each).nbytes for each in learner.model.frozen.values())
        found = {"parameters": learner.size, "frozen": frozen, **self.meter.peaks}
        found["data"] = data.train_x.nbytes + data.test_x.nbytes if data.in_memory else 0
        if resident := self.meter.resident():
            found["libraries"] = max(0, resident - 4 * learner.size - frozen - found["data"])
        return found

    def attempt(self, key: str, make: Callable[[], Any]) -> Any:
        """Make a part and return it; on failure note the problem and return None."""
        try:
            return make()
        except KuiperError as error:
            key, message = (error.key, error.reason) if error.key.split(".")[0] in self.conf else (key, error.message)
            message += user_code.details(error.__cause__) if error.__cause__ else ""
            remedy = missing_file_remedy(error.__cause__) or error.remedy
            self.note(key, message if message.startswith(_VERBS) else f"fails: {message}", remedy)
        except (Exception, SystemExit) as error:
            called = user_code.failed_key(error)
            key = called if called in self.conf else key
            group = self.conf.get(key)
            target = group.get("_target_", key) if isinstance(group, Mapping) else key
            lines = str(error).strip().splitlines() or [""]
            message = f"fails: {target} raised {type(error).__name__}: {lines[0][:300]}{self.location(error)}"
            self.note(key, message + user_code.details(error), missing_file_remedy(error) or user_code.remedy(error))
        return None

    def note(self, key: str, message: str, remedy: str) -> None:
        problem = {"key": key, "message": message, "remedy": remedy}
        if problem not in self.problems:
            self.problems.append(problem)

    def location(self, error: BaseException) -> str:
        """Return the last line of the user's own code in a traceback; '' without one."""
        own = user_code.own_frames(error)
        return f" ({own[0].filename}:{own[0].lineno})" if own else ""

    def schedule(self, schedule: Callable[[int, int], float]) -> None:
        steps = self.conf["steps"] or self.conf["rounds"] or 100
        for step in (0, steps - 1):
            scale = schedule(step, steps)
            if not isinstance(scale, int | float) or not math.isfinite(scale):
                raise SpecError(f"gives {scale!r} at step {step} of {steps}", "return a finite number", key="schedule")

    def selector(self) -> None:
        clients, selector = np.arange(self.builder.n), self.builder.part("selector")
        selector.register(clients, np.ones(len(clients)), np.ones(len(clients)))
        chosen = np.asarray(selector.select(1, min(2, len(clients)), clients, self.builder.seed))
        if not np.isin(chosen, clients).all():
            raise SpecError(
                f"selects {chosen.tolist()} of clients 0 to {len(clients) - 1}", "return ids of clients", key="selector"
            )

    def dataset(self) -> Dataset | None:
        if self.has_data and "weights_origin" in self.config["job"]:  # Only then are the slow digests needed.
            return self.builder.dataset()
        return self.builder.split(self.builder.samples()) if self.has_data else None

    def learn(self, learner: Learner) -> None:
        """Compute one gradient, of an attacker if there is one, and take one step along it."""
        attackers = learner.batches.adversary.byzantine
        nodes = np.array([attackers[0] if len(attackers) else 0])
        rows = learner.rehearse(learner.model.theta.clone(), nodes)
        with self.meter.peak("training"):
            if learner.model.step.facts.gives_update:
                learner.rehearse(learner.model.theta, nodes)
                return
            learner.stream(learner.model.theta, nodes, 1, lambda _: lambda offset, values: None)
        optimizer = self.builder.optimizer(learner)

        def step() -> None:
            theta = learner.model.theta.clone()[None]
            moved, _ = optimizer.step(theta, rows, optimizer.init(theta), 1.0)
            if moved.shape != theta.shape:
                raise SpecError(
                    f"its step makes {list(moved.shape)} of {list(theta.shape)}",
                    "return one row a model",
                    key="optimizer",
                )

        self.attempt("optimizer", step)

    def score(self, learner: Learner, data: Dataset) -> None:
        """Evaluate on as many test samples as one forward pass of an evaluation takes."""
        count = SCORED if data.in_memory else min(SCORED, max(learner.batch_size, VALUES // data.sample_values))
        first = data.test.subset(np.arange(min(len(data.test), learner.model.eval_batch_size or count)))
        if not self.builder.values.client_dataset:
            learner.data = Dataset.from_sources(data.train, first, data.classes)
        if learner.model.reestimated:  # More batches would only refine a score that is discarded.
            learner.trusted = learner.trusted[:1]
        theta = learner.model.theta.clone()
        with ExitStack() as stack:
            if learner.data.test is first and len(first) < len(data.test):  # It may lack classes of the whole set.
                stack.callback(undefined.log.setLevel, undefined.log.level)
                undefined.log.setLevel(logging.ERROR)
                if self.score_few(learner, theta):
                    return
            with self.meter.peak("evaluation"):
                learner.evaluate(theta)

    def score_few(self, learner: Learner, theta: torch.Tensor) -> bool:
        """Evaluate a large model on a part of a batch, and extrapolate its memory. Return False if all is needed."""
        model, data, peaks = learner.model, learner.data, self.meter.peaks
        whole = min(len(data.test), batch_size(model, data))
        depends_on_samples = self.config["job"]["allow"] or self.conf.get("metrics") or not data.test.independent
        if depends_on_samples or whole < 2 * PROBED or peaks.get("training", 0) < LARGE:
            return False
        data.test.take(np.arange(len(data.test)))  # A sample may be unreadable.

        def peak(count: int) -> int:
            part = Dataset.from_sources(data.train, data.test.subset(np.arange(count)), data.classes)
            trusted = [batch[:FEW] for batch in learner.trusted]
            with self.meter.peak("evaluation"):
                evaluate(model, theta, part, trusted, learner.by_class, learner.batches.poisoning)
            return peaks["evaluation"]

        low, high = peak(FEW), peak(PROBED)
        peaks["evaluation"] = low + (high - low) * (whole - FEW) // (PROBED - FEW)
        return high - low >= LARGE

    def rule(self, learner: Learner, adversary: Any) -> None:
        """Let the algorithm warm up, which aggregates zeros, and check that the rule returns a vector."""
        with Recorder(self.folder, "trial") as recorder:
            job = self.builder.job(adversary, learner, recorder, CheckpointManager())
            self.built["settings"] = inferred.used_settings(self.config, job)
            self.built["score"] = job.node_scoring.plan.describe(learner.model.task.leading)
            algorithm = self.algorithm = self.builder.algorithm(job, records=False)
            self.attempt("algorithm", lambda: (algorithm.channels, algorithm.stateful))  # these build its state
            if job.compressor is not None and self.conf["compressor"].get("_inline_"):
                self.attempt("compressor", partial(self.compress, job.compressor, job.learner.size))
            if job.rule is not None:
                self.attempt("aggregator", algorithm.warm_up)
                self.attempt("aggregator", lambda: self.aggregate(learner))

    def compress(self, compressor: Compressor, width: int) -> None:
        noise, node = torch.randn(1, width, generator=torch.Generator().manual_seed(0)), np.zeros(1, np.int64)
        compressor.decode(compressor.encode(noise, node, 1), node, 1, width)

    def aggregate(self, learner: Learner) -> None:
        """Apply the rule to noise, with as many rows as arrive."""
        rows, f = arrival(self.conf).rows, expected(self.conf, self.builder.f, arrival(self.conf).rows)
        rule = self.builder.rule(learner)
        if rule is None or rows * learner.size > VALUES:
            return
        noise = torch.randn(rows, learner.size, generator=torch.Generator().manual_seed(0))
        rule(noise, f, 1)

    def attack(self, learner: Learner, adversary: Any) -> None:
        n, attackers = self.builder.n, adversary.byzantine
        if n > VALUES // 8 or not len(attackers):
            return
        width = min(learner.size, max(8, VALUES // n))
        if width < learner.size and (adversary.layout or "layers" in getattr(adversary.rule, "requires", ())):
            return
        noise = torch.randn(n, width, generator=torch.Generator().manual_seed(0))
        nodes, count = np.arange(n), len(attackers)
        if adversary.acts_on == "batches":
            noise = torch.randn(count, adversary.batches, width, generator=torch.Generator().manual_seed(0))
            adversary.estimated(noise, 1)
        elif adversary.acts_on == "gather":
            adversary.replaced(nodes, noise, {}, 1, model=learner.model.theta)
        else:
            adversary.note_models(nodes, learner.model.theta)
            adversary.leaving(nodes, noise, 1)


def tensor_kinds(model: FlatModel, private: list[str]) -> dict[str, dict[str, int]]:
    """Return the number of values of each tensor by name, for shared, private, frozen and running tensors."""
    kinds: dict[str, Mapping[str, torch.Tensor]] = {
        "shared": model.trainable,
        "frozen": model.frozen,
        "running": model.statistics,
    }
    sizes: dict[str, dict[str, int]] = {kind: {} for kind in kinds}
    for kind, tensors in kinds.items():
        for name, each in tensors.items():
            sizes.setdefault("private" if name in private else kind, {})[name] = each.numel()
    return sizes


def main() -> None:
    gc.freeze()  # Each measurement of memory collects garbage, and need not scan the libraries.
    out = os.fdopen(os.dup(1), "w")
    if sys.argv[-1].startswith("progress="):
        terminal = os.fdopen(int(sys.argv[-1].removeprefix("progress=")), "w")
        logging.getLogger("kuiper.data.progress").addHandler(logging.StreamHandler(terminal))
    config = json.load(sys.stdin)
    if config["job"]["allow"]:  # Leave no files beside the user's modules.
        sys.dont_write_bytecode = True
    if not (STEPS in sys.argv[1:] and _takes_gpu(config)):
        os.environ[MASK] = ""  # Set here, because `setup_commands` may export it.
    with redirect_stdout(sys.stderr):  # output of the user's own modules must not mix with the report
        report = trial(config, *(part in sys.argv[1:] for part in (ONLY_MODEL, STEPS, COSTS, ONLY_SHARDS)))
    json.dump(report, out)
    out.flush()
    os._exit(0)  # threads of the user's own must not hold up the end


if __name__ == "__main__":
    main()
