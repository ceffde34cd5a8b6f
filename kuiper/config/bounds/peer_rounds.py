"""Checks of gossip jobs with `local_steps`, `local_epochs` or the user's `peer_update`."""

from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.config import inline, targets
from kuiper.config.bounds.own_step import offered_parameters
from kuiper.config.bounds.schedule import step_every
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report


def round_key(algorithm: Mapping[str, Any]) -> str:
    """Return the parameter that makes each step of a peer a round of local training, or ""."""
    if registry.has_server(algorithm) or not algorithm.get("_own_models_"):
        return ""
    return next((key for key in ("local_epochs", "local_steps") if algorithm.get(key)), "")


def accepts_peer_update(lineage: Any) -> bool:
    """Return True for `d_psgd`, and for a subclass that keeps its `step`. See `step_needs.Lineage`."""
    for path, names in lineage:
        if path.startswith("kuiper."):
            return bool(path.endswith(".DPSGD"))
        if "step" in names:
            break
    return False


def check(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Report a schedule that counts single batches, and a `peer_update` that would not be called."""
    algorithm = conf["algorithm"]
    if (key := round_key(algorithm)) and conf["steps"] and step_every(conf["schedule"]) == "epoch":
        report("schedule.step_every", f"is epoch, and with algorithm.{key} each step is a round", "give a number")
    if not conf["peer_update"]:
        return
    if not inline.is_inline(conf["peer_update"]):
        report("peer_update", "names no _target_", "write `peer_update: {_target_: mine.mix}`")
    lineage = list(targets.lineage(algorithm["_target_"], spec.path.parent))
    if lineage and not accepts_peer_update(lineage):
        message = f"is set, and algorithm {algorithm['_name_']} combines models in its own way"
        report("peer_update", message, "write `algorithm: d_psgd`", "peer_update=null")


def warnings(spec: Spec, conf: Mapping[str, Any]) -> list[str]:
    """Warn of a `local_update` that forgets everything between the batches of a period, and of an unused `order`."""
    algorithm, function, found = conf["algorithm"], conf.get("local_update"), []
    period = algorithm.get("period", 1) if "local_steps" in algorithm and algorithm.get("_own_models_") else 1
    names = offered_parameters(function, spec) if function and period > 1 and not round_key(algorithm) else None
    if names is not None and not names & {"optimizer", "state"}:
        found.append(
            f"algorithm.period is {period}, so local_update is called once per batch, and an optimizer that it builds "
            f"starts anew each time; write `local_steps: {period}` in its place, and divide `steps` by {period}"
        )
    cause = "peer_update" if conf.get("peer_update") else round_key(algorithm)
    is_written = sets_parameter(spec.job_conf, algorithm["_name_"], "order")
    if cause and is_written and algorithm.get("order") == "combine_then_adapt":
        found.append(f"algorithm.order has no effect, because with {cause} a peer trains first; leave it out")
    return found


def sets_parameter(written: Mapping[str, Any], name: str, parameter: str) -> bool:
    """Return True if a written job_conf sets a parameter of the algorithm with this name."""
    return any(
        key.rpartition(".")[2] == parameter or (isinstance(value, Mapping) and sets_parameter(value, name, parameter))
        for key, value in written.items()
        if key.startswith(("algorithm", name, parameter))
    )
