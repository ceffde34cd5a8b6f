"""Run a simulation in the calling process."""

import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from kuiper.cluster.restart.fork import parent_record
from kuiper.cluster.runs.run_state import RunState
from kuiper.config.bounds.privacy import inherited_warnings
from kuiper.config.compose import compose, dump
from kuiper.config.load import load
from kuiper.run import read_config
from kuiper.runtime.cores import Cores
from kuiper.runtime.process import Process
from tests.support.jobs import write_spec


def simulate(
    run_dir: Path | None = None,
    conf: dict[str, Any] | None = None,
    pause_at: int | None = None,
    resume: bool = False,
    *,
    spec: Path | None = None,
    config: dict[str, Any] | None = None,
    overrides: Sequence[str] = (),
    parent: Path | None = None,
    from_step: int | None = None,
    pool: Cores | None = None,
    prepare: Callable[[Process], None] | None = None,
    **keys: Any,
) -> Path:
    """Simulate the job given by one of `conf`, `spec` and `config`, and return its run directory.

    An error during training is raised in an exception group; see `ungrouped`.

    Args:
        run_dir: created if necessary. With `spec`, the default is a new folder beside that file.
        conf: a job_conf. Its spec is written to `run_dir`, with `keys` at the top level.
        pause_at: the step at which the job writes a checkpoint and ends.
        resume: continue from the last checkpoint in `run_dir`.
        spec: a spec file.
        config: a resolved configuration.
        overrides: "key=value" changes to `conf` or `spec`.
        parent: a run directory to fork, at `from_step` or its last checkpoint.
        pool: the cores for a pool of processes.
        prepare: called with the process before it runs.
    """
    assert [conf, spec, config].count(None) == 2, "give one of conf, spec and config"
    assert conf is not None or not keys, f"{list(keys)} need conf"
    assert config is None or not overrides, "a resolved configuration takes no overrides"
    run_dir = run_dir or Path(tempfile.mkdtemp(dir=spec.parent))
    (run_dir / "ps").mkdir(parents=True, exist_ok=True)
    if config is None:
        spec = spec or write_spec(run_dir, "job", conf, 0, **keys)
        config = compose(load(spec, list(overrides), simulate=True), True, "run")
    config = config | {"job": dict(config["job"])}
    if pause_at:
        config["job"]["pause_at"] = pause_at
    if parent:
        (run_dir / "parent").mkdir(exist_ok=True)
        config["job"]["parent"] = parent_record(RunState(parent), read_config(parent), config, from_step, run_dir / "parent")
        inherited_warnings(config["conf"], config["job"]["parent"])  # It raises if the privacy budget is spent.
    (run_dir / "config.yaml").write_text(dump(config))
    process = Process(config, run_dir, 0, resume=resume, pool=pool)
    if prepare:
        prepare(process)
    with process.recorder:
        process.run()
    return run_dir


@contextmanager
def ungrouped() -> Iterator[None]:
    """Raise the first error of an exception group in place of the group."""
    try:
        yield
    except BaseExceptionGroup as group:
        raise group.exceptions[0] from None
