"""The list of public Python names. docs/api.md and the pins of a new release (tests/compat) are both made from it."""

import importlib
import inspect
import pkgutil
from collections.abc import Iterator

SECTIONS: dict[str, dict[str, str]] = {
    "Jobs": {
        "kuiper:check": "",
        "kuiper:simulate": "",
        "kuiper:submit": "",
        "kuiper:fork": "",
        "kuiper.api:Submitted": "name run_dirs run_ids states stop wait",
    },
    "Results": {
        "kuiper:load": "",
        "kuiper:table": "",
        "kuiper:plot": "",
        "kuiper.analysis.study:Runs": "__getitem__ __iter__ __len__ axes clients evaluations model preprocessing rows "
        "score steps summary tune where",
        "kuiper.analysis.runs:Run": "bytes caveats clock conditions config degraded disturbances diverged early_end "
        "epochs evaluations folder label loss model moved preprocessing rounds score state train_clock unit values "
        "wall worst",
        "kuiper.analysis.tables:Table": "caption cells columns frame notes records rows score worst_over",
        "kuiper.analysis.tables:Cell": "",
        "kuiper.analysis.tables:Entry": "best half_width mean p_value values",
        "kuiper.analysis.tables:choose": "",
        "kuiper.analysis.tables:save": "",
        "kuiper.analysis.tables:text": "",
        "kuiper.data.table.predict:Preprocessing": "__call__ classes",
        "kuiper.results.caveats:CaveatWarning": "",
        "kuiper.record:load_perf": "",
    },
    "Aggregators": {
        "kuiper.aggregation:Rule": "__call__ context influence selected state weights",
        "kuiper.aggregation:Context": "model nodes root scale",
        "kuiper.aggregation:*": "",
    },
    "Attacks": {
        "kuiper.attacks:Attack": "__call__",
        "kuiper.attacks:*": "",
        "kuiper.attacks.poisoning:Poisoning": "boost fraction local_steps lr_scale mask neurotoxin steps target",
    },
    "Algorithms, tasks and data": {
        "kuiper.algorithms.federated:FedAvg": "__init__ client_state correct job keeps_optimizer_state make_root "
        "mean_update message personal_model private_tensors row_scale server_state train weights",
        "kuiper.algorithms.federated:FedBuff": "",
        "kuiper.algorithms.federated:FedDyn": "",
        "kuiper.algorithms.federated:FedNova": "",
        "kuiper.algorithms.federated:FedProx": "",
        "kuiper.algorithms.federated:QFedAvg": "",
        "kuiper.algorithms.federated:Scaffold": "",
        "kuiper.algorithms.federated:summable": "",
        "kuiper.algorithms.federated.ditto:Ditto": "",
        "kuiper.algorithms.federated.private_layers:FedBN": "",
        "kuiper.algorithms.federated.private_layers:FedPer": "",
        "kuiper.algorithms.federated.private_layers:LocalOnly": "",
        "kuiper.selection:Selector": "register select state update",
        "kuiper.compression:Compressor": "decode distortion encode for_span row_bytes runs_on_device",
        "kuiper.tasks:Task": "check forward loss losses scores sums",
        "kuiper.tasks:*": "",
        "kuiper.tasks.custom:Custom": "",
        "kuiper.tasks.segmentation:Segmentation": "",
        "kuiper.topology:Exchange": "",
        "kuiper.data:Dataset": "__init__",
    },
    "Launchers": {
        "kuiper.cluster.hosts.host:Host": "agent name python run",
        "kuiper.cluster.launchers.batch:Batch": "ask cancel check jobs name prepare script start stop submit",
        "kuiper.cluster.launchers.batch:Entry": "nodes reason state",
        "kuiper.cluster.launchers.batch:ENDED": "",
        "kuiper.cluster.launchers.batch:RUNS": "",
        "kuiper.cluster.launchers.batch:WAITS": "",
    },
    "Errors": {
        "kuiper.errors:KuiperError": "exit_code message remedy",
        "kuiper.errors:*": "",
        "kuiper.spec.schema:InvalidSpec": "problems",
        "kuiper.spec.schema:Problem": "key location message remedy",
    },
}
"""Heading -> `module:name` -> public members. `*` stands for `__all__`, or else for the errors of the module."""
HEAD = """# Python API reference

This page lists the [public](compatibility.md#what-is-public) Python names, and the public members of each class.
Of `FedAvg.job`, only `theta` is public. Any other name can change in any release. [Python](python.md) has examples.
The site that `make docs` builds adds signatures and docstrings; `help()` shows the same text.

In `kuiper.aggregation` and `kuiper.attacks`, a suffix gives an argument's shape, so `rows_nd` is `(n, d)`."""


def public(section: str | None = None) -> dict[str, list[str]]:
    """Return `module:name` -> public members, for one section or for all."""
    names: dict[str, list[str]] = {}
    for entries in [SECTIONS[section]] if section else SECTIONS.values():
        for pattern, members in entries.items():
            for name in _expanded(pattern):
                names.setdefault(name, members.split())
    return names


def _expanded(pattern: str) -> list[str]:
    path, _, name = pattern.partition(":")
    if name != "*":
        return [pattern]
    module = importlib.import_module(path)
    errors = [key for key, value in vars(module).items() if inspect.isclass(value) and issubclass(value, Exception)]
    return [f"{path}:{export}" for export in sorted(getattr(module, "__all__", errors))]


def page() -> str:
    """Return the text of api.md. docs/hooks.py expands its comments."""
    return "\n\n".join([HEAD, *(part for section in SECTIONS for part in _section(section))]) + "\n"


def _section(section: str) -> Iterator[str]:
    by_module: dict[str, list[str]] = {}
    directives = []
    for name, members in public(section).items():
        module, _, short = name.partition(":")
        listed = f" ({', '.join(f'`{member}`' for member in members)})" if members else ""
        by_module.setdefault(module, []).append(f"`{short}`{listed}")
        value = pkgutil.resolve_name(name)
        if callable(value) and value.__module__.startswith("kuiper."):  # where it is defined, for static analysis
            directives.append(f"{value.__module__}.{value.__name__}:{','.join(members)}")
    yield f"## {section}"
    yield "\n".join(f"- From `{module}`: {', '.join(names)}" for module, names in by_module.items())
    yield "<!-- ::: " + "\n".join(directives) + " -->"
