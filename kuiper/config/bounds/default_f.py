"""Jobs whose aggregator the default f would defeat, so that the spec has to choose one."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from kuiper import registry
from kuiper.config.bounds.rows import arrival, declared

if TYPE_CHECKING:
    from kuiper.topology import Topology

_IGNORING_F = (
    "auto_gm", "average", "average_finite", "centered_clipping", "clip", "clip_noise", "clipped_clustering", "condense",
    "flame", "fltrust", "fltrust_root", "foolsgold", "geometric_median", "median", "medoid", "sign_majority",
    "signguard",
)  # fmt: skip
"""The built-in functions whose result for finite rows does not depend on f."""
_IN_PLACE_OF_F = {"bucketing": "s", "clipped_gossip": "tau", "rlr": "threshold"}
"""Those of which that is true if this parameter has a value."""


def ask_in_rounds(conf: dict[str, Any], selector: str) -> tuple[str, str] | None:
    """Return a message and a remedy if a round can hold more attackers than its share of the default f."""
    pres, rule, attack = conf["pre_aggregator"], conf["aggregator"], conf["attack"]
    kind, has_own_step = registry.acts_on(attack), conf["train_step"] or conf["local_update"]
    if kind == "nothing_sent" or (kind == "none" and not has_own_step):
        return None
    parts = registry.parts(pres, rule)
    is_fatal = _function(attack) in ("inf", "nan") and not conf["on_nan"]  # More than f such rows stop any defence.
    if not any(_uses_f(part) or (is_fatal and registry.min_rows(part, 1) > 1) for part in parts):
        return None
    n, rows, f = conf["num_workers"], arrival(conf).rows, declared(conf)
    attackers, shortened_by = min(conf["num_byzantine"], rows), _what_shortens_rounds(conf)
    cause = shortened_by or _what_shifts_rounds(conf, selector)
    if not cause or attackers <= registry.cohort_f(f, n, attackers if shortened_by else rows):
        return None
    share, name = registry.cohort_f(f, n, rows), registry.names([*pres, rule])
    message = f"is missing, and with {cause} a round can hold more attackers than their share, {share} of {rows}"
    remedy = f"write `f: {f}` to let {name} tolerate that share"
    most = registry.largest_f(rows, lambda each: registry.is_defined(pres, rule, rows, each)) or 0
    if most > share:
        remedy += f", or up to `f: {most * n // rows}` to tolerate {most} of {rows}, which discards more honest updates"
    return message, remedy


def _what_shortens_rounds(conf: dict[str, Any]) -> str:
    """Return the setting with which a round can have fewer updates than planned, and so a smaller f; "" if none."""
    if conf["availability"]["_target_"] != "kuiper.devices.availability.always":
        return f"availability {conf['availability']['_name_']}"
    return next((key for key in ("deadline", "server_select") if conf[key]), "")


def _what_shifts_rounds(conf: dict[str, Any], selector: str) -> str:
    """Return the setting with which a full round can have any number of attackers; "" if none."""
    attack = conf["attack"]
    if "concurrency" in conf["algorithm"]:
        return conf["algorithm"]["_name_"]
    if registry.overcommit(conf) > 1:
        return "overcommit"
    has_window = (attack.get("start") or 1) > 1 or attack.get("end") or (attack.get("every") or 1) > 1
    is_forced = "selection" in registry.also_acts_on(attack).values() and not has_window
    return "" if is_forced or selector == "stratified" else f"selector {selector}"


def ask_in_gossip(conf: dict[str, Any], graph: Topology, byzantine: Sequence[int]) -> tuple[str, str] | None:
    """Return a message and a remedy if the default f keeps an honest node from mixing with its honest neighbours."""
    pres, rule, f = conf["pre_aggregator"], conf["aggregator"], graph.most_attackers(byzantine)

    def stuck(f: int) -> list[int]:
        least = registry.min_rows_of_chain(pres, rule, f) - 1
        if _function(rule) in ("clipped_gossip", "gts") and _uses_f(rule):
            least = f + 1
        elif _function(rule) == "monna" and rule.get("keep") == "n-2f":
            least = 2 * f + 1
        return graph.poorly_connected(byzantine, least, f if _function(rule) == "cs_plus" else 0)

    if not f or not (nodes := stuck(f)):
        return None
    lower = registry.largest_f(f, lambda each: not stuck(each))
    return (
        f"is missing, and an honest node can have {f} Byzantine neighbours; with f = {f}, {rule['_name_']} leaves "
        f"{len(nodes)} of {graph.nodes - len(byzantine)} honest nodes nobody to mix with",
        f"write `f: {lower}` to let all nodes mix and tolerate only so many, `f: {f}` to let these train alone, "
        "or choose a denser graph",
    )


def _function(choice: registry.Conf) -> str:
    """Return the name of a built-in choice's function; "" for the user's."""
    module, _, name = str(choice.get("_target_")).rpartition(".")
    return name if module.startswith("kuiper.") else ""


def _uses_f(part: registry.Conf) -> bool:
    name = _function(part)
    if name in _IN_PLACE_OF_F:
        return part.get(_IN_PLACE_OF_F[name]) is None
    return part.get("keep") == "n-f" if name == "aksel" else name not in _IGNORING_F
