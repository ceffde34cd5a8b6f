"""Checks of `algorithm.exchanges`."""

from collections.abc import Iterator, Mapping
from typing import Any

from kuiper import registry
from kuiper.boundary.functions import EXCHANGE, FUNCTIONS, LOCAL_UPDATE, SERVER_MESSAGE, SERVER_UPDATE
from kuiper.config import inline, targets
from kuiper.registry import EXCHANGES, Conf
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report

KEY = f"algorithm.{EXCHANGES}"
TAKERS = (LOCAL_UPDATE, SERVER_MESSAGE, SERVER_UPDATE)
"""The functions that are called in each exchange."""
_ONE_EXCHANGE = "leave out one of the two"


def against_functions(conf: Conf, takes: Mapping[str, bool]) -> Iterator[tuple[str, str, str]]:
    """Yield the key, message and remedy for each function that cannot tell the exchanges apart.

    Args:
        takes: for each function that names `exchange`, True if it gets that argument.
    """
    count, remedy = registry.exchanges(conf), f"give it a parameter `{EXCHANGE}` that the spec does not set"
    if conf[LOCAL_UPDATE] and LOCAL_UPDATE not in takes:
        yield LOCAL_UPDATE, f"takes no `{EXCHANGE}`, and {KEY} is {count}", remedy
    for key in (key for key, is_passed in takes.items() if not is_passed):
        yield key, f"has its own value for `{EXCHANGE}`, which it would keep in all {count} exchanges", remedy


def _against_settings(conf: Conf) -> Iterator[tuple[str, str]]:
    if not conf[LOCAL_UPDATE]:
        yield "only a local_update can report", "write the client as `local_update: {_target_: mine.client}`"
    if not conf[SERVER_UPDATE]:
        yield "no server_update reads the reports", "add `server_update: {_target_: mine.server}`"
    if conf["deadline"]:
        yield "a `deadline` is for rounds of one exchange", _ONE_EXCHANGE
    for key in ("central_dp", "local_dp"):
        if (conf.get(key) or {}).get("_name_", "none") != "none":
            yield f"{key} does not cover the reports", _ONE_EXCHANGE
    if conf["fine_tune_steps"]:
        yield "`fine_tune_steps` calls local_update without a server to report to", _ONE_EXCHANGE


def check(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Report the settings that several exchanges cannot go with, and the signatures that are known."""
    algorithm, folder = conf["algorithm"], spec.path.parent
    own_names = targets.constructor_names(str(algorithm.get("_target_")), folder)
    if EXCHANGES in own_names and EXCHANGES in algorithm.get("_beside_", ()):
        report(KEY, f"is kuiper's key, and is not passed to {algorithm['_target_']}", "rename that class's parameter")
    if (count := registry.exchanges(conf)) == 1:
        return
    for reason, remedy in _against_settings(conf):
        report(KEY, f"is {count}, and {reason}", remedy)
    takes = {}
    for key in (key for key in TAKERS if inline.is_inline(conf[key])):
        if (names := targets.parameters(conf[key]["_target_"], folder)) is None:
            takes[key] = True  # Building the job will tell.
        elif EXCHANGE in names:
            takes[key] = EXCHANGE in targets.unset_parameters(conf[key], folder, len(FUNCTIONS[key].positional))
    for refusal in against_functions(conf, takes):
        report(*refusal)
