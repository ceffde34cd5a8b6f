"""Released names that have moved or were renamed, and the hooks that resolve them."""

from __future__ import annotations

import functools
import importlib
import pkgutil
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from operator import attrgetter
from types import ModuleType
from typing import Any, TypeVar, cast

MODULES: dict[str, str] = {
    "kuiper.link.base": "kuiper.link.link",
    "kuiper.link.calls": "kuiper.link.transport.calls",
    "kuiper.link.choice": "kuiper.link.schedule.choice",
    "kuiper.link.collective": "kuiper.link.transport.collective",
    "kuiper.link.local": "kuiper.link.transport.local",
    "kuiper.link.mesh": "kuiper.link.transport.mesh",
    "kuiper.link.mesh.attendance": "kuiper.link.transport.attendance",
    "kuiper.link.mesh.mailbox": "kuiper.link.transport.mailbox",
    "kuiper.link.mesh.newest": "kuiper.link.transport.newest",
    "kuiper.link.mesh.slots": "kuiper.link.transport.slots",
    "kuiper.link.mesh.wire": "kuiper.link.transport.wire",
    "kuiper.link.requests": "kuiper.link.transport.requests",
    "kuiper.algorithms.answers": "kuiper.algorithms.byzantine.answers",
    "kuiper.algorithms.byzsgd": "kuiper.algorithms.byzantine.byzsgd",
    "kuiper.algorithms.client_states": "kuiper.algorithms.federated.client_states",
    "kuiper.algorithms.control_variates": "kuiper.algorithms.federated",
    "kuiper.algorithms.decentralized": "kuiper.algorithms.byzantine",
    "kuiper.algorithms.fedbuff": "kuiper.algorithms.federated.fedbuff",
    "kuiper.algorithms.federated_variants": "kuiper.algorithms.federated",
    "kuiper.algorithms.gossip.compressed": "kuiper.algorithms.gossip",
    "kuiper.algorithms.gossip.decentralized_sgd": "kuiper.algorithms.gossip",
    "kuiper.algorithms.gossip.heterogeneous": "kuiper.algorithms.gossip",
    "kuiper.algorithms.momentum": "kuiper.algorithms.synchronous.momentum",
    "kuiper.algorithms.panel": "kuiper.compat.retired",
    "kuiper.link.profiles": "kuiper.devices.profiles",
    "kuiper.arguments": "kuiper.aggregation.arguments",
    "kuiper.certificates": "kuiper.identity.certificates",
    "kuiper.cli.called": "kuiper.display.called",
    "kuiper.cli.cells": "kuiper.display.cells",
    "kuiper.cli.follow": "kuiper.display.follow",
    "kuiper.cli.log_warnings": "kuiper.display.log_warnings",
    "kuiper.cli.notebook": "kuiper.display.notebook",
    "kuiper.cli.notices": "kuiper.display.notices",
    "kuiper.cli.output": "kuiper.display.output",
    "kuiper.cli.progress": "kuiper.display.progress",
    "kuiper.cluster.launch": "kuiper.cluster.submit",
    "kuiper.cluster.launchers.agents": "kuiper.cluster.runs.start",
    "kuiper.cluster.remote": "kuiper.agent",
    "kuiper.code_digest": "kuiper.identity.code_digest",
    "kuiper.config.build": "kuiper.runtime.build",
    "kuiper.data.array_files": "kuiper.data.readers.array_files",
    "kuiper.data.cifar": "kuiper.data.datasets.cifar",
    "kuiper.data.client_images": "kuiper.data.datasets.client_images",
    "kuiper.data.download": "kuiper.data.datasets.download",
    "kuiper.data.image_folder": "kuiper.data.datasets.image_folder",
    "kuiper.files.attack_shares": "kuiper.results.attack_shares",
    "kuiper.files.blank_statistics": "kuiper.results.corrections",
    "kuiper.files.caveats": "kuiper.results.caveats",
    "kuiper.files.corrections": "kuiper.results.corrections",
    "kuiper.files.degraded": "kuiper.results.degraded",
    "kuiper.files.display_names": "kuiper.results.display_names",
    "kuiper.files.disturbances": "kuiper.results.disturbances",
    "kuiper.files.early_end": "kuiper.results.early_end",
    "kuiper.files.identical": "kuiper.results.identical",
    "kuiper.files.phases": "kuiper.results.phases",
    "kuiper.files.preprocessing": "kuiper.results.preprocessing",
    "kuiper.files.seeds": "kuiper.results.seeds",
    "kuiper.files.starting": "kuiper.results.starting",
    "kuiper.files.wandb_run": "kuiper.results.wandb_run",
    "kuiper.data.leaf": "kuiper.data.datasets.leaf",
    "kuiper.data.mnist": "kuiper.data.datasets.mnist",
    "kuiper.data.npz": "kuiper.data.datasets.npz",
    "kuiper.data.sample_files": "kuiper.data.readers.sample_files",
    "kuiper.data.seeding": "kuiper.boundary.seeding",
    "kuiper.data.shakespeare": "kuiper.data.datasets.shakespeare",
    "kuiper.data.small": "kuiper.data.datasets.small",
    "kuiper.data.speech": "kuiper.data.datasets.speech",
    "kuiper.data.stackoverflow_tags": "kuiper.data.datasets.stackoverflow_tags",
    "kuiper.data.synthetic": "kuiper.data.datasets.synthetic",
    "kuiper.data.token_blocks": "kuiper.data.readers.token_blocks",
    "kuiper.data.user_texts": "kuiper.data.datasets.user_texts",
    "kuiper.environment": "kuiper.identity.environment",
    "kuiper.learner.batch_norm": "kuiper.learner.module.batch_norm",
    "kuiper.learner.client_scores": "kuiper.learner.evaluation.client_scores",
    "kuiper.learner.evaluate": "kuiper.learner.evaluation.evaluate",
    "kuiper.learner.frozen": "kuiper.boundary.guard",
    "kuiper.learner.local_samples": "kuiper.learner.evaluation.local_samples",
    "kuiper.learner.messages": "kuiper.learner.user_code.messages",
    "kuiper.learner.poisoned": "kuiper.learner.engines.poisoned",
    "kuiper.learner.probe": "kuiper.learner.module.probe",
    "kuiper.learner.recurrent": "kuiper.learner.module.recurrent",
    "kuiper.learner.score_threads": "kuiper.learner.evaluation.score_threads",
    "kuiper.learner.stacked": "kuiper.learner.engines.stacked",
    "kuiper.learner.streaming": "kuiper.learner.module.streaming",
    "kuiper.learner.tensors": "kuiper.learner.module.tensors",
    "kuiper.learner.training": "kuiper.learner.engines.training",
    "kuiper.learner.undefined_metrics": "kuiper.learner.evaluation.undefined_metrics",
    "kuiper.learner.user_metrics": "kuiper.learner.evaluation.user_metrics",
    "kuiper.memory": "kuiper._base.memory",
    "kuiper.phases": "kuiper.results.phases",
    "kuiper.plain_pickle": "kuiper.files.plain_pickle",
    "kuiper.pool": "kuiper.runtime.pool",
    "kuiper.process": "kuiper.runtime.process",
    "kuiper.retired": "kuiper.compat.retired",
    "kuiper.roles": "kuiper._base.roles",
    "kuiper.rollback": "kuiper.runtime.rollback",
    "kuiper.run_data": "kuiper.runtime.run_data",
    "kuiper.score": "kuiper._base.score",
    "kuiper.traces": "kuiper.files.traces",
    "kuiper.trial": "kuiper.runtime.trial",
    "kuiper.trial_run": "kuiper.runtime.trial_run",
    "kuiper.user_paths": "kuiper.files.user_paths",
    "kuiper.yaml_text": "kuiper.files.yaml_text",
}
"""Modules and packages: the released path, and today's. The modules of a package move with it."""
MOVED = {
    "kuiper.algorithms.base.ATTACK": "kuiper.algorithms.checkpointing:ATTACK",
    "kuiper.algorithms.base.SELECTOR": "kuiper.algorithms.checkpointing:SELECTOR",
    "kuiper.algorithms.base.digest": "kuiper.algorithms.evaluation:digest",
    "kuiper.algorithms.base.reached": "kuiper.algorithms.byzantine.lag:reached",
    "kuiper.algorithms.base.save_model": "kuiper.compat.retired:save_model",
    "kuiper.algorithms.base.scores_of_nodes": "kuiper.compat.retired:scores_of_nodes",
    "kuiper.analysis.Curve": "kuiper.analysis.curves:Curve",
    "kuiper.analysis.Run": "kuiper.analysis.runs:Run",
    "kuiper.analysis.compare": "kuiper.analysis.summary:compare",
    "kuiper.analysis.load_curves": "kuiper.analysis.curves:load_curves",
    "kuiper.analysis.load_runs": "kuiper.analysis.runs:load_runs",
    "kuiper.analysis.plot_curves": "kuiper.analysis.plot:plot_curves",
    "kuiper.cluster.runs.ledger.observe": "kuiper.cluster.runs.watch:observe",
    "kuiper.learner.saved.load": "kuiper.analysis.saved_model:load",
    "kuiper.link.Neighbours": "kuiper.compat.retired:Neighbours",
    "kuiper.optim.Apart": "kuiper.optim.split:SplitOptimizer",
    "kuiper.record.environment": "kuiper.compat.retired:environment",
    "kuiper.topology.mutual": "kuiper.compat.retired:mutual",
    "kuiper.topology.pull": "kuiper.compat.retired:pull",
}
"""Exported names and targets of group files: the released path, and today's `module:name`."""
ATTRIBUTES = {
    "Curve": {"top_1": "values", "top_1_ci": "values_ci"},
    "Gathered": {"late": "missing.size"},
    "Learner": {"together": "chunk_size"},
    "Run": {"top_1": "values"},
}
ARGUMENTS = {
    "FlatModel.__init__": {"loss": "task"},
    "FlatModel.gradients": {"labels": "targets"},
    "Random.select": {"k": "count"},
    "bucketing": {"least": "min_rows"},
}
JOB_PARTS_ORDER = (
    "seed", "steps", "eval_interval", "nodes", "servers", "observer", "senders", "byzantine", "f", "quorum", "deadline",
    "on_nan", "row_dtype", "theta", "learner", "rule", "averages", "trusted", "optimizer", "schedule", "recorder",
    "checkpoints", "scores_nodes", "saved", "unit", "counts_known", "own_models", "local_statistics", "attack_states",
    "server_attack_states", "attacked_rules", "attacked_model_rules", "byzantine_servers", "silent_servers",
    "f_servers", "model_rule", "compressor",
)  # fmt: skip
"""The positional arguments of `JobParts`."""

Decorated = TypeVar("Decorated", bound=Callable[..., Any])


def moved_names(package: str) -> Callable[[str], Any]:
    """Return a module-level `__getattr__` that imports the moved names of a package on first use."""

    def resolve(name: str) -> Any:
        if f"{package}.{name}" not in MOVED:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return pkgutil.resolve_name(MOVED[f"{package}.{name}"])

    return resolve


def current_module(name: str) -> str:
    """Return today's path of a module, or of a name within it."""
    moved = name
    while moved and moved not in MODULES:
        moved = moved.rpartition(".")[0]
    return MODULES[moved] + name.removeprefix(moved) if moved else name


def current_target(target: str) -> str:
    """Return today's dotted path of a `_target_`."""
    return MOVED[target].replace(":", ".") if target in MOVED else current_module(target)


class MovedModules:
    """An import hook that makes each old path in `MODULES` another name of today's module."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        moved = name.startswith("kuiper.") and current_module(name) != name
        return ModuleSpec(name, cast(Any, self)) if moved else None

    def create_module(self, spec: ModuleSpec) -> None:
        """Use a default module as the placeholder that `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(current_module(module.__name__))


def keeps_old_names(decorated: Decorated) -> Decorated:
    """Give a class its old `ATTRIBUTES`, or let a function accept its old keyword `ARGUMENTS`."""
    if isinstance(decorated, type):
        for old, new in ATTRIBUTES[decorated.__qualname__].items():
            setattr(decorated, old, property(attrgetter(new), doc=f"Old name of `{new}`."))
        return decorated
    renamed = ARGUMENTS[decorated.__qualname__]

    @functools.wraps(decorated)
    def call(*args: Any, **keywords: Any) -> Any:
        translated = {new: keywords.pop(old) for old, new in renamed.items() if old in keywords}
        return decorated(*args, **keywords, **translated)

    return cast(Decorated, call)
